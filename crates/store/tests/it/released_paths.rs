//! Checks that the conformance suite's paths in 0.1.0 and 0.1.1 still compile.
//!
//! Never remove a name from this file or switch it to a newer spelling.
#![allow(unused_imports)]

mod acquire {
    use fencelock_store::conformance::acquire::{
        a_busy_answer_changes_nothing, a_floor_too_far_ahead_is_refused_and_changes_nothing,
        a_free_name_is_granted_for_its_whole_ttl,
        a_held_name_is_busy_and_says_for_how_long_and_by_whom,
        a_lease_runs_until_the_instant_before_its_end_and_not_at_it,
        a_proposed_fencing_token_below_the_floor_is_answered_with_the_floor,
        a_proposed_fencing_token_is_taken_where_it_is_above,
        a_proposed_fencing_token_that_is_not_above_is_answered_with_the_record,
        a_proposed_fencing_token_too_far_ahead_is_refused,
        a_request_is_carried_out_at_its_deadline_and_refused_after_it,
        another_client_sees_the_grant_and_its_end, fencing_tokens_grow_from_grant_to_grant,
        fencing_tokens_grow_though_the_record_was_forgotten, names_do_not_disturb_each_other,
        of_many_at_once_exactly_one_is_granted, the_fencing_token_is_above_the_callers_floor,
    };
}

mod bounds {
    use fencelock_store::conformance::bounds::{
        a_batch_of_too_many_is_refused_whole,
        a_call_whose_last_moment_has_passed_fails_and_is_not_done,
        a_call_without_a_last_moment_is_answered, a_closed_client_says_so_to_each_verb,
        a_store_says_what_it_is,
    };
}

mod differential {
    use fencelock_store::conformance::differential::{
        Operation, operations, operations_together, run,
    };
}

mod exchange {
    use fencelock_store::conformance::exchange::{
        a_released_lease_is_not_exchanged, a_second_exchange_of_the_same_token_is_refused,
        an_ended_lease_is_not_exchanged, an_exchange_after_its_deadline_is_refused,
        an_exchange_never_moves_the_end_back, an_exchange_with_a_floor_too_far_ahead_is_refused,
        the_lease_belongs_to_the_new_token_with_a_larger_fencing_token,
        the_new_holder_says_of_itself_what_it_likes, the_old_token_can_do_nothing_any_more,
    };
}

mod fence {
    use fencelock_store::conformance::fence::{
        a_larger_fencing_token_is_written_by_the_holder, a_raise_by_another_token_changes_nothing,
        a_raise_of_an_ended_lease_is_refused, a_raise_too_far_ahead_is_refused,
        a_smaller_number_is_refused_and_changes_nothing,
        the_next_grant_is_above_a_raised_fencing_token,
        the_same_number_again_is_accepted_from_the_token_that_wrote_it,
        the_same_number_is_refused_to_a_token_that_did_not_write_it,
    };
}

mod force {
    use fencelock_store::conformance::force::{
        a_conditional_action_affects_only_the_expected_holder, a_free_name_stays_free,
        a_held_name_is_freed_and_the_answer_says_from_whom,
        a_late_copy_of_the_acquire_does_not_take_it_back,
        the_old_holder_learns_that_it_lost_the_lock,
    };
}

mod foreign {
    use fencelock_store::conformance::foreign::{
        a_foreign_value_over_a_lease_is_a_loss, a_raise_is_told_so, a_release_says_taken,
        a_set_with_a_foreign_value_is_not_taken, an_acquire_is_told_so,
        an_exchange_and_a_heal_are_told_so, an_inspection_shows_it_and_force_does_not_help,
        renewals_and_shortenings_are_told_so,
    };
}

mod heal {
    use fencelock_store::conformance::heal::{
        a_free_name_is_taken, a_heal_after_its_deadline_is_refused,
        a_healed_fencing_token_too_far_ahead_is_refused, a_lease_that_ended_here_is_taken_again,
        a_lease_that_is_there_stays_as_it_is, a_name_that_somebody_else_holds_is_busy,
        a_released_lease_is_not_healed, the_fencing_token_comes_along_and_never_goes_back,
    };
}

mod inspect {
    use fencelock_store::conformance::inspect::{
        a_held_name_shows_its_holder, a_name_that_nobody_took_is_free,
        an_ended_lease_shows_as_free, looking_changes_nothing,
    };
}

mod limits {
    use fencelock_store::conformance::limits::{
        a_ttl_of_an_odd_number_of_milliseconds_is_kept_exactly,
        awkward_names_live_a_whole_life_and_are_different_locks, every_byte_of_metadata_comes_back,
        every_retain_is_accepted, the_longest_ttl_lasts, the_shortest_ttl_ends_when_it_should,
    };
}

mod line {
    use fencelock_store::conformance::line::{
        a_barging_newcomer_takes_a_free_name_before_the_line,
        a_barging_place_is_not_handed_the_lease_but_finds_it_free,
        a_claim_is_never_longer_than_the_ttl,
        a_claim_that_ran_out_goes_to_the_next_and_its_waiter_is_refused,
        a_floor_too_far_ahead_gets_no_place, a_forced_release_passes_the_lease_on,
        a_handed_lease_runs_for_its_claim_and_a_renewal_makes_it_the_ttl,
        a_line_outlives_a_record_of_which_nothing_is_retained,
        a_name_that_is_free_goes_to_the_first_in_line_and_not_to_a_newcomer,
        a_place_lasts_as_long_as_its_waiter_asks,
        a_place_whose_waiter_was_not_heard_of_is_passed_over,
        a_release_gives_up_the_lease_and_the_place_of_one_token,
        a_renewal_of_many_says_how_many_wait_for_each,
        a_request_for_a_place_after_its_deadline_is_refused, a_retired_token_gets_no_place,
        a_try_leaves_no_place_and_hears_how_many_wait,
        a_withdrawn_place_is_gone_and_the_next_moves_up,
        an_ended_lease_goes_to_the_first_in_line_whoever_asks, an_exchange_keeps_the_line,
        asking_after_the_hand_over_is_answered_with_the_same_grant_and_prolongs_nothing,
        asking_again_keeps_the_place_and_never_doubles_it,
        of_many_waiters_at_once_each_is_served_once,
        places_are_served_in_the_order_of_their_arrival,
        the_first_in_line_takes_an_ended_lease_for_its_whole_ttl,
        the_floor_of_a_place_counts_at_the_hand_over,
        the_new_holder_is_shown_as_the_waiter_described_itself_last,
        the_release_of_an_ended_lease_passes_it_on,
        whoever_has_no_part_in_a_lease_leaves_its_line_alone,
    };
}

mod list {
    use fencelock_store::conformance::list::{
        a_prefix_is_bytes_and_no_pattern, an_empty_store_lists_nothing,
        an_ended_lease_is_not_listed, foreign_values_are_listed_as_what_they_are,
        held_names_are_listed_with_their_holders_and_free_ones_are_not,
        pages_together_are_complete,
    };
}

mod ranges {
    use fencelock_store::conformance::ranges::{
        a_grant_has_as_many_fencing_tokens_more_as_it_asked_for,
        a_grant_without_a_range_can_have_one_later, a_hand_over_has_the_range_of_its_place,
        a_range_has_a_largest_length, a_renewal_widens_the_range_without_a_gap, a_set_has_no_range,
        an_exchange_ends_the_range, the_same_acquire_again_tells_the_same_range,
    };
}

mod release {
    use fencelock_store::conformance::release::{
        a_late_release_of_one_attempt_never_frees_the_next,
        a_release_after_somebody_else_took_it_says_so_and_harms_nobody,
        a_release_at_the_end_says_expired_however_often,
        a_release_by_another_token_changes_nothing, a_release_frees_the_name_for_everybody,
        a_release_in_the_instant_before_the_end_says_held,
        a_release_of_a_name_nobody_ever_took_says_expired, the_fencing_token_outlives_the_lease,
    };
}

mod renew {
    use fencelock_store::conformance::renew::{
        a_batch_is_answered_in_order_and_a_lost_lease_harms_no_other,
        a_renewal_after_somebody_else_took_it_is_refused,
        a_renewal_at_the_end_is_refused_and_brings_nothing_back,
        a_renewal_by_another_token_changes_nothing,
        a_renewal_in_the_instant_before_the_end_succeeds, a_renewal_never_moves_the_end_back,
        a_renewal_of_a_name_nobody_ever_took_is_refused, a_renewal_of_a_released_lease_is_refused,
        a_renewal_prolongs_the_lease_from_now, an_empty_batch_has_no_answers,
        the_largest_batch_is_renewed_whole,
    };
}

mod repeat {
    use fencelock_store::conformance::repeat::{
        a_copy_of_part_of_a_set_never_takes_the_rest_again,
        a_late_copy_does_not_disturb_the_next_holder,
        a_late_copy_of_an_acquire_whose_lease_ended_is_refused,
        a_late_copy_of_an_acquire_whose_lease_was_released_is_refused,
        a_late_copy_of_an_exchange_brings_no_lease_back,
        a_released_token_is_forgotten_with_its_record,
        the_same_acquire_again_has_the_same_fencing_token_and_prolongs_nothing,
        the_same_exchange_again_has_the_same_fencing_token_and_prolongs_nothing,
        the_same_release_again_says_the_same, the_same_renewal_again_changes_nothing_more,
        the_same_shorten_again_changes_nothing_more,
    };
}

mod revoke {
    use fencelock_store::conformance::revoke::{
        a_lease_that_nobody_renews_is_not_asked_for,
        a_renewal_says_whether_the_lease_is_attended_from_then_on,
        a_request_for_a_lease_stands_until_its_end_and_ends_nothing, a_request_says_how_many_wait,
        an_exchange_does_not_make_a_request_undone, nobody_is_asked_for_a_free_name,
        the_holder_is_told_that_its_lease_is_wanted, the_next_grant_is_not_revoked,
        what_is_not_a_record_is_left_alone,
    };
}

mod runtimes {
    use fencelock_store::conformance::runtimes::{
        a_dropped_acquire_and_then_a_release_leave_the_name_free,
        a_runtime_that_ends_in_the_middle_of_a_call_harms_nobody,
        requests_reach_the_store_in_the_order_of_their_first_polls,
        the_end_of_one_runtime_does_not_harm_another,
        threads_with_their_own_runtimes_exclude_each_other,
    };
}

mod sets {
    use fencelock_store::conformance::sets::{
        a_raise_writes_to_all_members_or_to_none, a_release_frees_the_whole_set,
        a_release_of_a_set_with_a_lost_member_frees_the_rest,
        a_set_is_granted_whole_with_one_fencing_token,
        a_set_is_renewed_shortened_and_exchanged_whole,
        a_set_with_a_lost_member_is_lost_and_nothing_of_it_is_prolonged,
        one_busy_name_keeps_the_whole_set_free, overlapping_sets_exclude_each_other,
        the_largest_set_is_taken_and_a_larger_one_refused,
    };
}

mod sets_wait {
    use fencelock_store::conformance::sets_wait::{
        a_set_moves_on_to_its_next_busy_name_and_passes_on_what_was_kept,
        a_set_that_gives_up_passes_on_what_was_kept_for_it,
        a_set_that_moves_on_leaves_a_free_name_to_those_behind_it,
        a_set_that_moves_on_leaves_a_name_free_that_nobody_else_waits_for,
        a_set_waits_at_its_first_busy_name_and_holds_nothing,
        a_set_whose_turn_ran_out_unseen_is_refused, a_try_for_a_set_at_its_turn_keeps_the_turn,
        a_waiting_set_is_told_its_turn_and_not_that_it_holds,
        at_its_turn_the_name_is_kept_for_the_set_and_then_all_are_granted,
        what_is_kept_for_a_set_that_does_not_come_goes_to_the_next,
    };
}

mod shorten {
    use fencelock_store::conformance::shorten::{
        a_shortened_lease_can_be_prolonged_again, a_shortened_lease_ends_at_its_new_end,
        shortening_an_ended_lease_is_refused, shortening_by_another_token_changes_nothing,
        shortening_never_prolongs,
    };
}

mod stale {
    use fencelock_store::conformance::stale::{
        a_stale_count_down_cannot_affect_the_next_latch,
        a_stale_hold_cannot_affect_the_same_owners_next_lock,
        a_stale_party_cannot_affect_the_next_barrier, a_stale_permit_cannot_affect_its_successor,
        a_stale_reader_cannot_affect_its_successor, a_stale_writer_cannot_affect_its_successor,
    };
}

mod time {
    use fencelock_store::conformance::time::{
        a_lease_of_which_nothing_is_retained_still_lasts, one_life_of_a_store_has_one_name,
        replies_carry_a_time_that_moves_with_the_store, the_time_of_a_reply_explains_its_answer,
    };
}

mod together {
    use fencelock_store::conformance::together::{
        a_barrier_lets_all_parties_go_at_once,
        a_copy_of_a_share_is_repeated_and_a_late_one_is_refused,
        a_downgrade_admits_readers_but_no_writer, a_forced_release_removes_every_reader,
        a_handed_share_runs_for_its_claim, a_latch_opens_with_its_last_step,
        a_party_that_gave_up_is_not_counted, a_readers_resent_requests_count_once,
        a_share_is_adopted_with_a_larger_number,
        a_share_is_renewed_shortened_and_released_by_itself,
        a_share_that_ends_unrenewed_keeps_nobody_out,
        a_writer_becomes_a_reader_under_the_same_number,
        a_writer_is_before_readers_that_came_later_and_they_come_in_one_batch,
        an_inspection_shows_the_holders_and_a_contender_hears_how_many,
        another_kind_of_lock_is_foreign_until_the_name_is_free,
        another_limit_is_answered_with_the_one_that_is_kept, each_hold_of_an_owner_counts_once,
        everybody_is_asked_back_and_forced_out,
        holds_of_one_owner_have_one_number_and_mind_no_line, many_shares_come_and_go,
        metadata_and_listeners_belong_to_each_share,
        permits_are_as_many_as_the_limit_and_large_requests_keep_their_place,
        readers_share_a_name_and_a_writer_is_alone,
        the_limit_is_changed_for_those_who_come_and_those_who_hold,
        the_release_of_a_share_says_the_same_again,
        what_is_left_of_a_crowd_is_a_free_name_with_its_number,
    };
}

mod wakeups {
    use fencelock_store::conformance::wakeups::{
        a_forced_release_tells_the_next, a_hand_over_says_which_question_of_the_waiter_it_answers,
        a_place_that_does_not_insist_is_told_that_it_makes_sense_to_ask,
        a_place_whose_listener_is_gone_is_passed_over_by_the_same_release,
        a_release_hands_the_lease_to_the_next_and_tells_it,
        a_renewal_says_where_the_holder_listens_from_then_on,
        listeners_of_one_client_hear_what_is_theirs_and_nothing_after_their_end,
        only_the_one_whose_turn_it_is_hears_of_a_release,
        the_holder_is_told_once_that_somebody_waits,
        whoever_is_first_in_line_is_told_of_a_nearer_end,
    };
}
