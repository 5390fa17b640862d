//! Released case names that have a newer spelling. Each module of the suite re-exports its own.

pub(super) mod acquire {
    pub use crate::conformance::acquire::{
        busy_attempt_changes_nothing as a_busy_answer_changes_nothing,
        busy_reply_describes_the_holder as a_held_name_is_busy_and_says_for_how_long_and_by_whom,
        exactly_one_concurrent_request_is_granted as of_many_at_once_exactly_one_is_granted,
        excessive_floor_is_refused as a_floor_too_far_ahead_is_refused_and_changes_nothing,
        excessive_proposal_is_refused as a_proposed_fencing_token_too_far_ahead_is_refused,
        fencing_token_exceeds_the_floor as the_fencing_token_is_above_the_callers_floor,
        fencing_tokens_increase as fencing_tokens_grow_from_grant_to_grant,
        fencing_tokens_increase_after_the_record_is_deleted as fencing_tokens_grow_though_the_record_was_forgotten,
        free_name_is_granted_for_the_full_ttl as a_free_name_is_granted_for_its_whole_ttl,
        larger_proposed_token_is_accepted as a_proposed_fencing_token_is_taken_where_it_is_above,
        lease_expires_exactly_at_its_end as a_lease_runs_until_the_instant_before_its_end_and_not_at_it,
        names_are_independent as names_do_not_disturb_each_other,
        other_clients_see_the_grant_and_its_expiry as another_client_sees_the_grant_and_its_end,
        proposal_below_the_floor_reports_the_floor as a_proposed_fencing_token_below_the_floor_is_answered_with_the_floor,
        request_is_refused_only_after_its_deadline as a_request_is_carried_out_at_its_deadline_and_refused_after_it,
        stale_proposal_reports_the_stored_token as a_proposed_fencing_token_that_is_not_above_is_answered_with_the_record,
    };
}

pub(super) mod bounds {
    pub use crate::conformance::bounds::{
        call_without_a_deadline_succeeds as a_call_without_a_last_moment_is_answered,
        closed_client_fails_every_operation as a_closed_client_says_so_to_each_verb,
        expired_deadline_fails_without_executing as a_call_whose_last_moment_has_passed_fails_and_is_not_done,
        oversized_batch_is_refused as a_batch_of_too_many_is_refused_whole,
        store_reports_its_name_and_capabilities as a_store_says_what_it_is,
    };
}

pub(super) mod exchange {
    pub use crate::conformance::exchange::{
        excessive_floor_is_refused as an_exchange_with_a_floor_too_far_ahead_is_refused,
        exchange_never_shortens_the_lease as an_exchange_never_moves_the_end_back,
        expired_lease_is_not_exchanged as an_ended_lease_is_not_exchanged,
        metadata_is_replaced as the_new_holder_says_of_itself_what_it_likes,
        new_token_gets_the_lease_and_a_larger_fencing_token as the_lease_belongs_to_the_new_token_with_a_larger_fencing_token,
        old_token_is_invalidated as the_old_token_can_do_nothing_any_more,
    };
}

pub(super) mod fence {
    pub use crate::conformance::fence::{
        excessive_raise_is_refused as a_raise_too_far_ahead_is_refused,
        holder_can_raise_its_fencing_token as a_larger_fencing_token_is_written_by_the_holder,
        next_grant_exceeds_the_raised_token as the_next_grant_is_above_a_raised_fencing_token,
        raise_of_an_expired_lease_is_refused as a_raise_of_an_ended_lease_is_refused,
        raise_to_a_smaller_token_is_refused as a_smaller_number_is_refused_and_changes_nothing,
        raise_to_another_leases_token_is_refused as the_same_number_is_refused_to_a_token_that_did_not_write_it,
        resent_raise_succeeds as the_same_number_again_is_accepted_from_the_token_that_wrote_it,
    };
}

pub(super) mod force {
    pub use crate::conformance::force::{
        delayed_acquire_does_not_restore_the_lease as a_late_copy_of_the_acquire_does_not_take_it_back,
        former_holder_sees_the_loss as the_old_holder_learns_that_it_lost_the_lock,
        held_name_is_freed_and_its_holder_reported as a_held_name_is_freed_and_the_answer_says_from_whom,
    };
}

pub(super) mod foreign {
    pub use crate::conformance::foreign::{
        acquire_reports_the_value as an_acquire_is_told_so,
        exchange_and_heal_report_the_value as an_exchange_and_a_heal_are_told_so,
        inspect_and_force_release_report_the_value as an_inspection_shows_it_and_force_does_not_help,
        overwritten_lease_is_lost as a_foreign_value_over_a_lease_is_a_loss,
        raise_reports_the_value as a_raise_is_told_so,
        release_returns_taken as a_release_says_taken,
        renew_and_shorten_report_the_value as renewals_and_shortenings_are_told_so,
        set_with_a_foreign_value_is_not_acquired as a_set_with_a_foreign_value_is_not_taken,
    };
}

pub(super) mod heal {
    pub use crate::conformance::heal::{
        excessive_fencing_token_is_refused as a_healed_fencing_token_too_far_ahead_is_refused,
        existing_lease_is_unchanged as a_lease_that_is_there_stays_as_it_is,
        expired_lease_is_restored as a_lease_that_ended_here_is_taken_again,
        fencing_token_is_restored_and_never_decreases as the_fencing_token_comes_along_and_never_goes_back,
        missing_lease_is_restored as a_free_name_is_taken,
        name_with_another_holder_is_busy as a_name_that_somebody_else_holds_is_busy,
    };
}

pub(super) mod inspect {
    pub use crate::conformance::inspect::{
        expired_lease_is_shown_as_free as an_ended_lease_shows_as_free,
        inspection_changes_nothing as looking_changes_nothing,
        unused_name_is_free as a_name_that_nobody_took_is_free,
    };
}

pub(super) mod limits {
    pub use crate::conformance::limits::{
        any_retention_period_is_accepted as every_retain_is_accepted,
        binary_metadata_round_trips as every_byte_of_metadata_comes_back,
        longest_ttl_expires_on_time as the_longest_ttl_lasts,
        shortest_ttl_expires_on_time as the_shortest_ttl_ends_when_it_should,
        special_names_work_and_do_not_collide as awkward_names_live_a_whole_life_and_are_different_locks,
        ttl_is_exact_to_the_millisecond as a_ttl_of_an_odd_number_of_milliseconds_is_kept_exactly,
    };
}

pub(super) mod list {
    pub use crate::conformance::list::{
        expired_lease_is_not_listed as an_ended_lease_is_not_listed,
        foreign_values_are_listed_as_foreign as foreign_values_are_listed_as_what_they_are,
        only_held_names_are_listed as held_names_are_listed_with_their_holders_and_free_ones_are_not,
        pages_cover_every_name as pages_together_are_complete,
        prefix_is_matched_literally as a_prefix_is_bytes_and_no_pattern,
    };
}

pub(super) mod queue {
    pub use crate::conformance::queue::{
        barging_request_overtakes_the_queue as a_barging_newcomer_takes_a_free_name_before_the_line,
        barging_waiter_gets_no_hand_off as a_barging_place_is_not_handed_the_lease_but_finds_it_free,
        batch_renewal_reports_each_queue_length as a_renewal_of_many_says_how_many_wait_for_each,
        concurrent_waiters_are_each_served_once as of_many_waiters_at_once_each_is_served_once,
        enqueue_after_the_deadline_is_refused as a_request_for_a_place_after_its_deadline_is_refused,
        excessive_floor_is_not_queued as a_floor_too_far_ahead_gets_no_place,
        exchange_keeps_the_queue as an_exchange_keeps_the_line,
        expired_claim_passes_to_the_next_waiter as a_claim_that_ran_out_goes_to_the_next_and_its_waiter_is_refused,
        expired_entry_is_skipped as a_place_whose_waiter_was_not_heard_of_is_passed_over,
        first_waiter_acquires_an_expired_lock_for_the_full_ttl as the_first_in_line_takes_an_ended_lease_for_its_whole_ttl,
        forced_release_triggers_the_hand_off as a_forced_release_passes_the_lease_on,
        hand_off_lasts_one_claim_until_renewed as a_handed_lease_runs_for_its_claim_and_a_renewal_makes_it_the_ttl,
        hand_off_respects_the_waiters_floor as the_floor_of_a_place_counts_at_the_hand_over,
        hand_off_uses_the_waiters_latest_metadata as the_new_holder_is_shown_as_the_waiter_described_itself_last,
        newcomer_does_not_overtake_the_first_waiter as a_name_that_is_free_goes_to_the_first_in_line_and_not_to_a_newcomer,
        non_holders_cannot_change_the_lease_or_the_queue as whoever_has_no_part_in_a_lease_leaves_its_line_alone,
        poll_after_a_hand_off_repeats_the_grant as asking_after_the_hand_over_is_answered_with_the_same_grant_and_prolongs_nothing,
        poll_by_a_later_waiter_triggers_the_hand_off as an_ended_lease_goes_to_the_first_in_line_whoever_asks,
        polling_extends_an_entry as a_place_lasts_as_long_as_its_waiter_asks,
        polling_keeps_one_entry_and_its_position as asking_again_keeps_the_place_and_never_doubles_it,
        queue_outlives_a_record_without_retention as a_line_outlives_a_record_of_which_nothing_is_retained,
        release_of_an_expired_lease_triggers_the_hand_off as the_release_of_an_ended_lease_passes_it_on,
        release_removes_the_tokens_lease_and_entry as a_release_gives_up_the_lease_and_the_place_of_one_token,
        retired_token_is_not_queued as a_retired_token_gets_no_place,
        try_reports_the_queue_length_without_joining as a_try_leaves_no_place_and_hears_how_many_wait,
        waiters_are_served_in_arrival_order as places_are_served_in_the_order_of_their_arrival,
        withdrawal_advances_the_later_waiters as a_withdrawn_place_is_gone_and_the_next_moves_up,
    };
}

pub(super) mod ranges {
    pub use crate::conformance::ranges::{
        grant_reserves_the_requested_range as a_grant_has_as_many_fencing_tokens_more_as_it_asked_for,
        hand_off_reserves_the_waiters_range as a_hand_over_has_the_range_of_its_place,
        range_length_is_limited as a_range_has_a_largest_length,
        renewal_can_reserve_the_first_range as a_grant_without_a_range_can_have_one_later,
        renewal_extends_the_range_without_a_gap as a_renewal_widens_the_range_without_a_gap,
        resent_acquire_reports_the_same_range as the_same_acquire_again_tells_the_same_range,
    };
}

pub(super) mod release {
    pub use crate::conformance::release::{
        delayed_release_does_not_free_the_next_lease as a_late_release_of_one_attempt_never_frees_the_next,
        release_after_a_takeover_returns_taken as a_release_after_somebody_else_took_it_says_so_and_harms_nobody,
        release_after_expiry_always_returns_expired as a_release_at_the_end_says_expired_however_often,
        release_frees_the_name_for_all_clients as a_release_frees_the_name_for_everybody,
        release_just_before_expiry_returns_held as a_release_in_the_instant_before_the_end_says_held,
        unused_name_returns_expired as a_release_of_a_name_nobody_ever_took_says_expired,
    };
}

pub(super) mod renew {
    pub use crate::conformance::renew::{
        batch_results_are_ordered_and_independent as a_batch_is_answered_in_order_and_a_lost_lease_harms_no_other,
        empty_batch_has_no_results as an_empty_batch_has_no_answers,
        largest_batch_is_fully_renewed as the_largest_batch_is_renewed_whole,
        renewal_after_a_takeover_is_refused as a_renewal_after_somebody_else_took_it_is_refused,
        renewal_does_not_revive_an_expired_lease as a_renewal_at_the_end_is_refused_and_brings_nothing_back,
        renewal_extends_the_lease_from_now as a_renewal_prolongs_the_lease_from_now,
        renewal_just_before_expiry_succeeds as a_renewal_in_the_instant_before_the_end_succeeds,
        renewal_never_shortens_the_lease as a_renewal_never_moves_the_end_back,
        renewal_of_an_unused_name_is_refused as a_renewal_of_a_name_nobody_ever_took_is_refused,
    };
}

pub(super) mod repeat {
    pub use crate::conformance::repeat::{
        delayed_acquire_does_not_affect_the_next_holder as a_late_copy_does_not_disturb_the_next_holder,
        delayed_acquire_is_refused_after_expiry as a_late_copy_of_an_acquire_whose_lease_ended_is_refused,
        delayed_acquire_is_refused_after_the_release as a_late_copy_of_an_acquire_whose_lease_was_released_is_refused,
        delayed_exchange_does_not_revive_the_lease as a_late_copy_of_an_exchange_brings_no_lease_back,
        resent_acquire_does_not_restore_a_partly_lost_set as a_copy_of_part_of_a_set_never_takes_the_rest_again,
        resent_acquire_keeps_the_fencing_token_and_expiry as the_same_acquire_again_has_the_same_fencing_token_and_prolongs_nothing,
        resent_exchange_keeps_the_fencing_token_and_expiry as the_same_exchange_again_has_the_same_fencing_token_and_prolongs_nothing,
        resent_release_gets_the_same_result as the_same_release_again_says_the_same,
        resent_renewal_has_no_further_effect as the_same_renewal_again_changes_nothing_more,
        resent_shorten_has_no_further_effect as the_same_shorten_again_changes_nothing_more,
    };
}

pub(super) mod revoke {
    pub use crate::conformance::revoke::{
        exchange_keeps_the_revocation as an_exchange_does_not_make_a_request_undone,
        foreign_value_is_left_unchanged as what_is_not_a_record_is_left_alone,
        free_name_returns_was_free as nobody_is_asked_for_a_free_name,
        holder_is_notified as the_holder_is_told_that_its_lease_is_wanted,
        renewal_updates_the_unattended_flag as a_renewal_says_whether_the_lease_is_attended_from_then_on,
        reply_reports_the_queue_length as a_request_says_how_many_wait,
        revocation_persists_without_ending_the_lease as a_request_for_a_lease_stands_until_its_end_and_ends_nothing,
        unattended_lease_is_not_revoked as a_lease_that_nobody_renews_is_not_asked_for,
    };
}

pub(super) mod runtimes {
    pub use crate::conformance::runtimes::{
        release_cleans_up_a_dropped_acquire as a_dropped_acquire_and_then_a_release_leave_the_name_free,
        requests_execute_in_first_poll_order as requests_reach_the_store_in_the_order_of_their_first_polls,
        store_outlives_a_runtime as the_end_of_one_runtime_does_not_harm_another,
        store_survives_a_runtime_shutdown_during_a_call as a_runtime_that_ends_in_the_middle_of_a_call_harms_nobody,
    };
}

pub(super) mod sets {
    pub use crate::conformance::sets::{
        busy_name_leaves_the_other_names_free as one_busy_name_keeps_the_whole_set_free,
        partly_lost_set_cannot_be_renewed_or_shortened as a_set_with_a_lost_member_is_lost_and_nothing_of_it_is_prolonged,
        release_of_a_partly_lost_set_frees_the_rest as a_release_of_a_set_with_a_lost_member_frees_the_rest,
        renew_shorten_and_exchange_apply_to_every_name as a_set_is_renewed_shortened_and_exchanged_whole,
        set_is_granted_with_one_fencing_token as a_set_is_granted_whole_with_one_fencing_token,
        set_size_is_limited as the_largest_set_is_taken_and_a_larger_one_refused,
    };
}

pub(super) mod sharing {
    pub use crate::conformance::sharing::{
        barrier_opens_when_the_last_party_arrives as a_barrier_lets_all_parties_go_at_once,
        downgrade_keeps_the_fencing_token as a_writer_becomes_a_reader_under_the_same_number,
        exchanged_share_gets_a_larger_fencing_token as a_share_is_adopted_with_a_larger_number,
        expired_share_does_not_block_a_writer as a_share_that_ends_unrenewed_keeps_nobody_out,
        handed_off_share_lasts_one_claim as a_handed_share_runs_for_its_claim,
        hundred_readers_are_counted_and_released as many_shares_come_and_go,
        inspection_lists_holders_and_a_contender_sees_only_counts as an_inspection_shows_the_holders_and_a_contender_hears_how_many,
        last_release_frees_the_name_and_keeps_the_fencing_token as what_is_left_of_a_crowd_is_a_free_name_with_its_number,
        limit_change_applies_to_later_requests as the_limit_is_changed_for_those_who_come_and_those_who_hold,
        limit_mismatch_reports_the_stored_limit as another_limit_is_answered_with_the_one_that_is_kept,
        name_is_foreign_to_other_kinds_while_in_use as another_kind_of_lock_is_foreign_until_the_name_is_free,
        permits_are_limited_and_a_large_request_is_not_overtaken as permits_are_as_many_as_the_limit_and_large_requests_keep_their_place,
        readers_share_and_writers_exclude as readers_share_a_name_and_a_writer_is_alone,
        reentry_keeps_the_fencing_token_and_bypasses_the_queue as holds_of_one_owner_have_one_number_and_mind_no_line,
        resent_acquire_is_granted_only_until_the_release as a_copy_of_a_share_is_repeated_and_a_late_one_is_refused,
        resent_release_gets_the_same_result as the_release_of_a_share_says_the_same_again,
        revocation_and_forced_release_reach_every_reader as everybody_is_asked_back_and_forced_out,
        shares_are_renewed_shortened_and_released_independently as a_share_is_renewed_shortened_and_released_by_itself,
        waiting_writer_precedes_later_readers as a_writer_is_before_readers_that_came_later_and_they_come_in_one_batch,
    };
}

pub(super) mod shorten {
    pub use crate::conformance::shorten::{
        shortened_lease_can_be_renewed as a_shortened_lease_can_be_prolonged_again,
        shortening_an_expired_lease_is_refused as shortening_an_ended_lease_is_refused,
        shortening_never_extends_the_lease as shortening_never_prolongs,
    };
}

pub(super) mod time {
    pub use crate::conformance::time::{
        all_replies_report_the_same_incarnation as one_life_of_a_store_has_one_name,
        lease_without_retention_lasts_its_full_ttl as a_lease_of_which_nothing_is_retained_still_lasts,
        reply_time_follows_the_store_clock as replies_carry_a_time_that_moves_with_the_store,
        reply_time_matches_the_remaining_lease as the_time_of_a_reply_explains_its_answer,
    };
}

pub(super) mod waiting_sets {
    pub use crate::conformance::waiting_sets::{
        expired_reservation_passes_to_the_next_waiter as what_is_kept_for_a_set_that_does_not_come_goes_to_the_next,
        failed_try_keeps_the_reservation as a_try_for_a_set_at_its_turn_keeps_the_turn,
        requeued_set_frees_a_name_without_waiters as a_set_that_moves_on_leaves_a_name_free_that_nobody_else_waits_for,
        requeued_set_gives_up_its_reservation as a_set_moves_on_to_its_next_busy_name_and_passes_on_what_was_kept,
        requeued_set_passes_a_free_name_to_the_next_waiter as a_set_that_moves_on_leaves_a_free_name_to_those_behind_it,
        reserved_name_is_granted_with_the_rest_of_the_set as at_its_turn_the_name_is_kept_for_the_set_and_then_all_are_granted,
        set_is_notified_of_its_turn_instead_of_a_grant as a_waiting_set_is_told_its_turn_and_not_that_it_holds,
        set_is_refused_after_its_reservation_expires as a_set_whose_turn_ran_out_unseen_is_refused,
        withdrawal_passes_the_reservation_to_the_next_waiter as a_set_that_gives_up_passes_on_what_was_kept_for_it,
    };
}

pub(super) mod wakeups {
    pub use crate::conformance::wakeups::{
        barging_waiter_is_notified_to_retry as a_place_that_does_not_insist_is_told_that_it_makes_sense_to_ask,
        forced_release_notifies_the_first_waiter as a_forced_release_tells_the_next,
        hand_off_refers_to_the_waiters_last_poll as a_hand_over_says_which_question_of_the_waiter_it_answers,
        holder_is_notified_only_of_the_first_waiter as the_holder_is_told_once_that_somebody_waits,
        listener_receives_only_its_own_wakeups_until_dropped as listeners_of_one_client_hear_what_is_theirs_and_nothing_after_their_end,
        only_the_first_waiter_is_notified_of_a_grant as only_the_one_whose_turn_it_is_hears_of_a_release,
        release_notifies_the_waiter_of_its_hand_off as a_release_hands_the_lease_to_the_next_and_tells_it,
        release_skips_disconnected_waiters as a_place_whose_listener_is_gone_is_passed_over_by_the_same_release,
        renewal_updates_the_holders_listener as a_renewal_says_where_the_holder_listens_from_then_on,
        shortening_notifies_the_first_waiter as whoever_is_first_in_line_is_told_of_a_nearer_end,
    };
}
