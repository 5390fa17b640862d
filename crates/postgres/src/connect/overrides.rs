//! Overrides the settings of a role or database that would change how Fencelock's statements run.
//!
//! A transaction sets only those that differed at login, so a default server pays for one, and a
//! server that lacks a setting is not asked for it. `lock_timeout`, `statement_timeout`,
//! `idle_in_transaction_session_timeout`, `client_min_messages`, `synchronous_commit` and the
//! isolation level are set regardless, where they are used.

/// Each setting with the value that the statements were written for.
const WANTED: &[(&str, &str)] = &[
    // The penalty of a disabled plan type is enough to start the compiler.
    ("jit", "off"),
    ("enable_bitmapscan", "on"),
    ("enable_indexscan", "on"),
    ("enable_nestloop", "on"),
    ("force_parallel_mode", "off"),
    ("debug_parallel_query", "off"),
    // This one would also end a commit that waits for a replica.
    ("transaction_timeout", "0"),
    ("default_table_access_method", "heap"),
];

/// Returns an expression for the `SET LOCAL` statements that this session needs.
pub(super) fn expression() -> String {
    let statement = |(name, value): &(&str, &str)| {
        format!(
            "CASE WHEN pg_catalog.current_setting('{name}', true) <> '{value}' \
             THEN '; SET LOCAL {name} = {value}' END"
        )
    };
    let statements: Vec<_> = WANTED.iter().map(statement).collect();

    // Unless it is listed, `pg_catalog` comes first, and no other schema can replace a function.
    format!(
        "pg_catalog.concat({}, CASE WHEN pg_catalog.current_setting('search_path') \
         ILIKE '%pg_catalog%' THEN '; SET LOCAL search_path = pg_catalog' END)",
        statements.join(", ")
    )
}
