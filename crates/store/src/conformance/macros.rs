//! Turns the cases into tests.

/// Generates a test for each case of the [suite](crate::conformance).
///
/// The first argument is an expression that creates a [`Harness`](crate::conformance::Harness).
/// Each test evaluates it once. To have two suites in one file, put each in a module with
/// `use super::*`.
///
/// ```text
/// conformance_suite!(Mine, lacks: [queue, revoke, wakeups]);
/// ```
///
/// Cases that need a capability in `lacks` are reported as ignored. One more test checks that the
/// list matches the store, and that the store refuses what it lacks. Start with `lacks: []`: the
/// failure prints the right list. The names are fields of [`Capabilities`](crate::Capabilities) and
/// [`Modes`](crate::Modes), and also `sets` (three names at once), `all_modes` and `foreign` (the
/// harness can plant foreign values).
///
/// Without `lacks`, such a case checks only the refusal and is reported as passed.
///
/// For a store that lacks nothing but needs a server that may not be installed, pass
/// `ignored: needs_server` instead. Every test is then marked as ignored, and its path ends in
/// `needs_server`.
#[macro_export]
macro_rules! conformance_suite {
    ($harness:expr $(, lacks: [$($lack:ident),* $(,)?])? $(, ignored: $suffix:ident)?) => {
        // The brackets after a case list the capabilities that it needs.
        $crate::conformance_cases! { ($harness) $([$($lack)*])? $((ignored $suffix))?
            acquire {
                a_free_name_is_granted_for_its_whole_ttl
                a_held_name_is_busy_and_says_for_how_long_and_by_whom
                a_busy_answer_changes_nothing
                a_lease_runs_until_the_instant_before_its_end_and_not_at_it
                another_client_sees_the_grant_and_its_end
                of_many_at_once_exactly_one_is_granted
                names_do_not_disturb_each_other
                fencing_tokens_grow_from_grant_to_grant [fencing]
                fencing_tokens_grow_though_the_record_was_forgotten [fencing]
                the_fencing_token_is_above_the_callers_floor [fencing]
                a_floor_too_far_ahead_is_refused_and_changes_nothing [fencing]
                a_proposed_fencing_token_is_taken_where_it_is_above [writes_fences]
                a_proposed_fencing_token_that_is_not_above_is_answered_with_the_record [writes_fences]
                a_proposed_fencing_token_below_the_floor_is_answered_with_the_floor [writes_fences]
                a_proposed_fencing_token_too_far_ahead_is_refused [writes_fences]
                a_request_is_carried_out_at_its_deadline_and_refused_after_it [store_time]
            }
            renew {
                a_renewal_prolongs_the_lease_from_now
                a_renewal_never_moves_the_end_back
                a_renewal_in_the_instant_before_the_end_succeeds
                a_renewal_at_the_end_is_refused_and_brings_nothing_back
                a_renewal_by_another_token_changes_nothing
                a_renewal_of_a_released_lease_is_refused
                a_renewal_of_a_name_nobody_ever_took_is_refused
                a_renewal_after_somebody_else_took_it_is_refused
                a_batch_is_answered_in_order_and_a_lost_lease_harms_no_other
                an_empty_batch_has_no_answers
                the_largest_batch_is_renewed_whole
            }
            release {
                a_release_frees_the_name_for_everybody
                a_release_by_another_token_changes_nothing
                a_release_of_a_name_nobody_ever_took_says_expired
                a_release_in_the_instant_before_the_end_says_held
                a_release_at_the_end_says_expired_however_often
                a_release_after_somebody_else_took_it_says_so_and_harms_nobody
                a_late_release_of_one_attempt_never_frees_the_next
                the_fencing_token_outlives_the_lease [fencing]
            }
            shorten {
                a_shortened_lease_ends_at_its_new_end
                shortening_never_prolongs
                shortening_by_another_token_changes_nothing
                shortening_an_ended_lease_is_refused
                a_shortened_lease_can_be_prolonged_again
            }
            exchange {
                the_lease_belongs_to_the_new_token_with_a_larger_fencing_token
                the_old_token_can_do_nothing_any_more
                a_second_exchange_of_the_same_token_is_refused
                an_exchange_never_moves_the_end_back
                an_ended_lease_is_not_exchanged
                a_released_lease_is_not_exchanged
                the_new_holder_says_of_itself_what_it_likes [metadata]
                an_exchange_after_its_deadline_is_refused [store_time]
                an_exchange_with_a_floor_too_far_ahead_is_refused [fencing]
            }
            fence {
                a_larger_fencing_token_is_written_by_the_holder [writes_fences]
                the_same_number_again_is_accepted_from_the_token_that_wrote_it [writes_fences]
                the_same_number_is_refused_to_a_token_that_did_not_write_it [writes_fences]
                a_smaller_number_is_refused_and_changes_nothing [writes_fences]
                a_raise_by_another_token_changes_nothing [writes_fences]
                a_raise_of_an_ended_lease_is_refused [writes_fences]
                a_raise_too_far_ahead_is_refused [writes_fences]
                the_next_grant_is_above_a_raised_fencing_token [writes_fences]
            }
            heal {
                a_free_name_is_taken
                a_lease_that_is_there_stays_as_it_is
                a_name_that_somebody_else_holds_is_busy
                a_released_lease_is_not_healed [remembers_tokens]
                a_lease_that_ended_here_is_taken_again
                the_fencing_token_comes_along_and_never_goes_back [writes_fences]
                a_healed_fencing_token_too_far_ahead_is_refused [writes_fences]
                a_heal_after_its_deadline_is_refused [store_time]
            }
            force {
                a_held_name_is_freed_and_the_answer_says_from_whom
                a_free_name_stays_free
                the_old_holder_learns_that_it_lost_the_lock
                a_late_copy_of_the_acquire_does_not_take_it_back [remembers_tokens]
                a_conditional_action_affects_only_the_expected_holder [conditional]
            }
            inspect {
                a_name_that_nobody_took_is_free
                a_held_name_shows_its_holder
                an_ended_lease_shows_as_free
                looking_changes_nothing
            }
            list {
                an_empty_store_lists_nothing
                held_names_are_listed_with_their_holders_and_free_ones_are_not
                an_ended_lease_is_not_listed
                pages_together_are_complete
                a_prefix_is_bytes_and_no_pattern
                foreign_values_are_listed_as_what_they_are [foreign]
            }
            sets {
                a_set_is_granted_whole_with_one_fencing_token [sets]
                one_busy_name_keeps_the_whole_set_free [sets]
                a_release_frees_the_whole_set [sets]
                a_set_with_a_lost_member_is_lost_and_nothing_of_it_is_prolonged [sets]
                a_release_of_a_set_with_a_lost_member_frees_the_rest [sets]
                a_set_is_renewed_shortened_and_exchanged_whole [sets]
                a_raise_writes_to_all_members_or_to_none [sets writes_fences]
                the_largest_set_is_taken_and_a_larger_one_refused
                overlapping_sets_exclude_each_other [sets]
            }
            repeat {
                the_same_acquire_again_has_the_same_fencing_token_and_prolongs_nothing
                a_late_copy_of_an_acquire_whose_lease_was_released_is_refused [remembers_tokens]
                a_late_copy_of_an_acquire_whose_lease_ended_is_refused [remembers_tokens]
                a_late_copy_does_not_disturb_the_next_holder
                the_same_release_again_says_the_same [remembers_tokens]
                a_released_token_is_forgotten_with_its_record [remembers_tokens]
                the_same_renewal_again_changes_nothing_more
                the_same_shorten_again_changes_nothing_more
                the_same_exchange_again_has_the_same_fencing_token_and_prolongs_nothing
                a_late_copy_of_an_exchange_brings_no_lease_back
                a_copy_of_part_of_a_set_never_takes_the_rest_again [sets]
            }
            foreign {
                an_acquire_is_told_so [foreign]
                a_set_with_a_foreign_value_is_not_taken [foreign sets]
                renewals_and_shortenings_are_told_so [foreign]
                a_release_says_taken [foreign]
                an_exchange_and_a_heal_are_told_so [foreign]
                a_raise_is_told_so [foreign writes_fences]
                an_inspection_shows_it_and_force_does_not_help [foreign]
                a_foreign_value_over_a_lease_is_a_loss [foreign]
            }
            limits {
                awkward_names_live_a_whole_life_and_are_different_locks
                every_byte_of_metadata_comes_back [metadata]
                the_shortest_ttl_ends_when_it_should
                the_longest_ttl_lasts
                a_ttl_of_an_odd_number_of_milliseconds_is_kept_exactly
                every_retain_is_accepted
            }
            time {
                replies_carry_a_time_that_moves_with_the_store [store_time]
                the_time_of_a_reply_explains_its_answer [store_time]
                one_life_of_a_store_has_one_name
                a_lease_of_which_nothing_is_retained_still_lasts
            }
            runtimes {
                a_dropped_acquire_and_then_a_release_leave_the_name_free
                requests_reach_the_store_in_the_order_of_their_first_polls
                the_end_of_one_runtime_does_not_harm_another
                a_runtime_that_ends_in_the_middle_of_a_call_harms_nobody
                threads_with_their_own_runtimes_exclude_each_other
            }
            bounds {
                a_call_whose_last_moment_has_passed_fails_and_is_not_done
                a_call_without_a_last_moment_is_answered
                a_batch_of_too_many_is_refused_whole
                a_closed_client_says_so_to_each_verb
                a_store_says_what_it_is
            }
            queue {
                places_are_served_in_the_order_of_their_arrival [queue]
                asking_again_keeps_the_place_and_never_doubles_it [queue]
                a_try_leaves_no_place_and_hears_how_many_wait [queue]
                a_withdrawn_place_is_gone_and_the_next_moves_up [queue]
                a_handed_lease_runs_for_its_claim_and_a_renewal_makes_it_the_ttl [queue]
                a_claim_is_never_longer_than_the_ttl [queue]
                asking_after_the_hand_over_is_answered_with_the_same_grant_and_prolongs_nothing [queue]
                a_name_that_is_free_goes_to_the_first_in_line_and_not_to_a_newcomer [queue]
                an_ended_lease_goes_to_the_first_in_line_whoever_asks [queue]
                the_release_of_an_ended_lease_passes_it_on [queue]
                the_first_in_line_takes_an_ended_lease_for_its_whole_ttl [queue]
                a_claim_that_ran_out_goes_to_the_next_and_its_waiter_is_refused [queue]
                a_barging_newcomer_takes_a_free_name_before_the_line [queue]
                a_barging_place_is_not_handed_the_lease_but_finds_it_free [queue]
                a_place_whose_waiter_was_not_heard_of_is_passed_over [queue]
                a_place_lasts_as_long_as_its_waiter_asks [queue]
                a_forced_release_passes_the_lease_on [queue]
                a_retired_token_gets_no_place [queue remembers_tokens]
                a_request_for_a_place_after_its_deadline_is_refused [queue store_time]
                the_floor_of_a_place_counts_at_the_hand_over [queue fencing]
                a_floor_too_far_ahead_gets_no_place [queue fencing]
                the_new_holder_is_shown_as_the_waiter_described_itself_last [queue metadata]
                a_line_outlives_a_record_of_which_nothing_is_retained [queue]
                an_exchange_keeps_the_line [queue]
                a_release_gives_up_the_lease_and_the_place_of_one_token [queue]
                whoever_has_no_part_in_a_lease_leaves_its_line_alone [queue]
                of_many_waiters_at_once_each_is_served_once [queue]
                a_renewal_of_many_says_how_many_wait_for_each [queue]
            }
            sets_wait {
                a_set_waits_at_its_first_busy_name_and_holds_nothing [queue sets]
                at_its_turn_the_name_is_kept_for_the_set_and_then_all_are_granted [queue sets]
                a_set_moves_on_to_its_next_busy_name_and_passes_on_what_was_kept [queue sets]
                a_set_that_moves_on_leaves_a_free_name_to_those_behind_it [queue sets]
                a_set_that_moves_on_leaves_a_name_free_that_nobody_else_waits_for [queue sets]
                what_is_kept_for_a_set_that_does_not_come_goes_to_the_next [queue sets]
                a_set_whose_turn_ran_out_unseen_is_refused [queue sets remembers_tokens]
                a_set_that_gives_up_passes_on_what_was_kept_for_it [queue sets]
                a_try_for_a_set_at_its_turn_keeps_the_turn [queue sets]
                a_waiting_set_is_told_its_turn_and_not_that_it_holds [queue sets wakeups]
            }
            ranges {
                a_grant_has_as_many_fencing_tokens_more_as_it_asked_for [queue fencing]
                the_same_acquire_again_tells_the_same_range [queue fencing]
                a_renewal_widens_the_range_without_a_gap [queue fencing]
                a_grant_without_a_range_can_have_one_later [queue fencing]
                a_range_has_a_largest_length [queue fencing]
                a_hand_over_has_the_range_of_its_place [queue fencing]
                an_exchange_ends_the_range [queue fencing]
                a_set_has_no_range [queue fencing sets]
            }
            revoke {
                a_request_for_a_lease_stands_until_its_end_and_ends_nothing [revoke]
                the_holder_is_told_that_its_lease_is_wanted [revoke wakeups]
                the_next_grant_is_not_revoked [queue revoke]
                nobody_is_asked_for_a_free_name [revoke]
                a_lease_that_nobody_renews_is_not_asked_for [revoke]
                a_renewal_says_whether_the_lease_is_attended_from_then_on [revoke]
                an_exchange_does_not_make_a_request_undone [revoke]
                a_request_says_how_many_wait [queue revoke]
                what_is_not_a_record_is_left_alone [foreign revoke]
            }
            sharing {
                readers_share_a_name_and_a_writer_is_alone [shared]
                a_share_that_ends_unrenewed_keeps_nobody_out [shared]
                a_writer_is_before_readers_that_came_later_and_they_come_in_one_batch [shared queue]
                a_share_is_renewed_shortened_and_released_by_itself [shared]
                a_copy_of_a_share_is_repeated_and_a_late_one_is_refused [all_modes]
                the_release_of_a_share_says_the_same_again [shared remembers_tokens]
                a_writer_becomes_a_reader_under_the_same_number [all_modes]
                permits_are_as_many_as_the_limit_and_large_requests_keep_their_place [all_modes]
                another_limit_is_answered_with_the_one_that_is_kept [permits]
                the_limit_is_changed_for_those_who_come_and_those_who_hold [all_modes]
                holds_of_one_owner_have_one_number_and_mind_no_line [all_modes]
                a_latch_opens_with_its_last_step [all_modes]
                a_barrier_lets_all_parties_go_at_once [all_modes]
                a_party_that_gave_up_is_not_counted [all_modes]
                another_kind_of_lock_is_foreign_until_the_name_is_free [all_modes]
                an_inspection_shows_the_holders_and_a_contender_hears_how_many [all_modes]
                everybody_is_asked_back_and_forced_out [shared queue revoke]
                a_share_is_adopted_with_a_larger_number [shared]
                metadata_and_listeners_belong_to_each_share [all_modes]
                many_shares_come_and_go [shared]
                a_handed_share_runs_for_its_claim [shared queue]
                what_is_left_of_a_crowd_is_a_free_name_with_its_number [shared]
                a_downgrade_admits_readers_but_no_writer [downgrade]
                each_hold_of_an_owner_counts_once [owned]
                a_readers_resent_requests_count_once [shared]
                a_forced_release_removes_every_reader [shared]
            }
            stale {
                a_stale_writer_cannot_affect_its_successor
                a_stale_reader_cannot_affect_its_successor [shared]
                a_stale_hold_cannot_affect_the_same_owners_next_lock [owned]
                a_stale_permit_cannot_affect_its_successor [permits]
                a_stale_count_down_cannot_affect_the_next_latch [latch]
                a_stale_party_cannot_affect_the_next_barrier [barrier]
            }
            wakeups {
                a_release_hands_the_lease_to_the_next_and_tells_it [queue wakeups]
                a_hand_over_says_which_question_of_the_waiter_it_answers [queue wakeups]
                only_the_one_whose_turn_it_is_hears_of_a_release [queue wakeups]
                the_holder_is_told_once_that_somebody_waits [queue wakeups]
                a_renewal_says_where_the_holder_listens_from_then_on [queue wakeups]
                whoever_is_first_in_line_is_told_of_a_nearer_end [queue wakeups]
                a_forced_release_tells_the_next [queue wakeups]
                a_place_that_does_not_insist_is_told_that_it_makes_sense_to_ask [wakeups]
                a_place_whose_listener_is_gone_is_passed_over_by_the_same_release [queue wakeups]
                listeners_of_one_client_hear_what_is_theirs_and_nothing_after_their_end [queue wakeups]
            }
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! conformance_cases {
    (($harness:expr) $($group:ident { $($cases:tt)* })*) => {
        $($crate::conformance_group! { ($harness) $group { $($cases)* } })*
    };
    (($harness:expr) (ignored $suffix:ident)
        $($group:ident { $($case:ident $([$($need:ident)*])?)* })*
    ) => {
        $(mod $group {
            $(mod $case {
                #[allow(unused_imports)] // The harness expression may not use this import.
                use super::super::*;

                #[test]
                #[ignore = "needs a server"]
                fn $suffix() {
                    let harness = $harness;
                    $crate::rt::block_on($crate::conformance::$group::$case(&harness));
                }
            })*
        })*

        #[test]
        #[ignore = "needs a server"]
        fn $suffix() {
            let harness = $harness;
            $crate::rt::block_on($crate::conformance::check_lacks(&harness, &[]));
        }
    };
    (($harness:expr) $lacks:tt $($group:ident { $($case:ident $([$($need:ident)*])?)* })*) => {
        $($crate::conformance_group! { ($harness) $lacks $group { $($case $([$($need)*])?)* } })*

        #[test]
        fn missing_capabilities_are_declared_and_refused() {
            let lacks: ::std::vec::Vec<_> =
                stringify!($lacks).trim_matches(['[', ']']).split_whitespace().collect();
            let harness = $harness;
            $crate::rt::block_on($crate::conformance::check_lacks(&harness, &lacks));
            // An ignored case still checks how the store behaves without the capability.
            $($($(
                if [$(stringify!($need)),*].iter().any(|need| lacks.contains(need)) {
                    $crate::rt::block_on($crate::conformance::$group::$case(&harness));
                }
            )?)*)*
        }
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! conformance_group {
    (($harness:expr) $([$($lack:ident)*])? $group:ident {
        $($case:ident $([$($need:ident)*])?)*
    }) => {
        mod $group {
            #[allow(unused_imports)] // The harness expression may not use this import.
            use super::*;

            $crate::conformance_ignore! { ($) $($($lack)*)? }

            $(ignore_if_lacking! { [$($($need)*)?]
                #[test]
                fn $case() {
                    let harness = $harness;
                    $crate::rt::block_on($crate::conformance::$group::$case(&harness));
                }
            })*
        }
    };
}

/// Defines `ignore_if_lacking!`, with one rule for each missing capability, because a macro can
/// only compare identifiers by matching them. `$d` is a dollar sign for the inner macro.
#[doc(hidden)]
#[macro_export]
macro_rules! conformance_ignore {
    (($d:tt) $($lack:ident)*) => {
        macro_rules! ignore_if_lacking {
            $(([$lack $d($d rest:ident)*] $d test:item) => {
                #[ignore = "the store lacks a capability that this case needs"]
                $d test
            };)*
            ([$d present:ident $d($d rest:ident)*] $d test:item) => {
                ignore_if_lacking! { [$d($d rest)*] $d test }
            };
            ([] $d test:item) => { $d test };
        }
    };
}
