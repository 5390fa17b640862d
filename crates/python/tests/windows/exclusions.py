"""The tests that do not run on Windows: for each reason, patterns that `plugin` searches for."""

EXCLUSIONS = {
    "the SQLite store is not ported": [
        "url=sqlite$",
        "test_sqlite_refusals.py",
        "test_connect_starts_no_thread_and_creates_no_file",
        "test_pickled_lock_keeps_its_file_and_options",
        "test_joined_urls_that_are_also_one_url_only_warn",
        "test_simultaneous_deliveries_are_stored_once",
        "test_file_that_is_not_a_database",
        "test_whole_orm_program_commits_its_change_and_fencing_token",
        r"\[sqlite:",
    ],
    "Unix sockets are not ported": [
        "test_unix_socket",
        "test_unreachable_store_is_not_busy",
        "test_url_of_redis_py_selects_the_same_lock",
        "test_first_call_does_not_retry_a_refusal",
    ],
    "the command line is not ported, so it cannot start a Windows program": [
        "test_contention_with_the_command_line",
    ],
    "Windows cannot fork": [
        r"test_fork.py::(?!test_multiprocessing\[.*spawn)",
        "::test_.*fork",
        "test_child_makes_its_own_call",
        r"test_loss_is_logged_without_another_call\[fork",
    ],
    "the fault is made with Unix's signals, limits or C library": [
        "test_exit_hooks.py",
        "test_snapshot.py",
        "test_interruption.py::test_ctrl_c",  # windows/test_ctrl_c.py replaces it.
        "test_interrupt_at_any_point_leaks_nothing",
        "test_descriptors_above_the_limit_of_select",
    ],
    "the extended tests need other packages, Unix's process managers or much time": [
        "^(?!tests/test_asyncio.py).*@needs_extended",
    ],
}
