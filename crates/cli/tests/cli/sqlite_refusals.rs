//! A lock file that has an application's tables, and SQLite URLs in other libraries' spelling.

use serde_json::Value;

use crate::support::Fixture;

const RUN: [&str; 4] = ["run", "job", "--", "true"];

/// Creates a fixture whose lock file, `app.db`, also has a table with one order.
fn with_orders() -> Fixture {
    let fixture = Fixture::at("sqlite:app.db");
    assert_eq!(fixture.run(RUN).code, 0);

    let orders = "CREATE TABLE orders (body); INSERT INTO orders VALUES ('kept')";
    open(&fixture).execute_batch(orders).unwrap();
    fixture
}

fn open(fixture: &Fixture) -> rusqlite::Connection {
    rusqlite::Connection::open(fixture.path("app.db")).unwrap()
}

fn tables_check(fixture: &Fixture) -> Value {
    let ended = fixture.run(["doctor", "--json"]);

    let check = ended.objects().into_iter().find(|check| check["check"] == "tables");
    check.expect("a check of the tables")
}

#[test]
fn foreign_table_refuses_a_lock_but_not_a_listing() {
    let fixture = with_orders();

    let run = fixture.run(RUN);
    let listing = fixture.run(["ls"]);

    run.assert_refused(78, &["\"orders\"", "docs/runbook.md"]);
    assert_eq!(listing.code, 0, "{listing:?}");
}

#[test]
fn doctor_reports_a_foreign_table_but_not_statistics() {
    let fixture = with_orders();

    let shared = tables_check(&fixture);
    open(&fixture).execute_batch("DROP TABLE orders; ANALYZE").unwrap();
    let alone = tables_check(&fixture);

    assert_eq!(shared["status"], "fail");
    assert!(shared["detail"].as_str().unwrap().contains("\"orders\""), "{shared}");
    assert_eq!(alone["status"], "ok");
}

#[test]
fn doctor_reports_a_foreign_table_but_not_those_of_litestream() {
    let fixture = Fixture::at("sqlite:app.db");
    assert_eq!(fixture.run(RUN).code, 0);
    let litestream = "CREATE TABLE _litestream_seq (id, seq); CREATE TABLE _litestream_lock (id)";

    open(&fixture).execute_batch(litestream).unwrap();
    let replicated = tables_check(&fixture);
    open(&fixture).execute_batch("CREATE TABLE _migrations (id)").unwrap();
    let shared = tables_check(&fixture);

    assert_eq!(replicated["status"], "ok");
    assert_eq!(shared["status"], "fail");
    assert!(shared["detail"].as_str().unwrap().contains("\"_migrations\""), "{shared}");
}

#[test]
fn changed_user_version_is_explained_only_by_a_foreign_table() {
    let reason = "layout version";

    for version in [1, 5] {
        let fixture = with_orders();
        open(&fixture).pragma_update(None, "user_version", version).unwrap();

        let shared = fixture.run(RUN);
        let doctor = fixture.run(["doctor"]);
        open(&fixture).execute_batch("DROP TABLE orders").unwrap();
        let alone = fixture.run(RUN);

        shared.assert_refused(78, &[reason, "\"orders\"", "docs/runbook.md"]);
        assert!(doctor.stdout.contains("\"orders\""), "{doctor:?}");
        alone.assert_refused(78, &[reason]);
        assert!(!alone.stderr.contains("runbook"), "{alone:?}");
    }
}

/// Runs the runbook's statements as `sqlite3 -bail` does: it closes the file at the first error.
fn follow_runbook(fixture: &Fixture) -> rusqlite::Result<()> {
    let runbook = include_str!("../../../../docs/runbook.md");
    let (_, section) = runbook.split_once("## The lock file has other tables").unwrap();
    let (_, block) = section.split_once("```sql").unwrap();
    let (statements, _) = block.split_once("```").unwrap();

    open(fixture).execute_batch(statements)
}

#[test]
fn runbook_does_not_change_another_database() {
    let fixture = Fixture::new();
    let database = open(&fixture);
    let tables = "CREATE TABLE lock (a); CREATE TABLE place (a); CREATE TABLE share (a)";
    database.execute_batch(tables).unwrap();
    database.pragma_update(None, "user_version", 7).unwrap();

    let error = follow_runbook(&fixture).unwrap_err();

    let number = |query| database.query_row(query, [], |row| row.get::<_, i64>(0)).unwrap();
    assert!(error.to_string().contains("is_a_lock_file"), "{error}");
    assert_eq!(number("SELECT count(*) FROM sqlite_schema"), 3);
    assert_eq!(number("PRAGMA user_version"), 7);
}

#[test]
fn runbook_returns_the_file_to_the_application() {
    let fixture = with_orders();

    follow_runbook(&fixture).unwrap();

    fixture.run(RUN).assert_one_line(&["belongs to another program"]);
    let database = open(&fixture);
    let text = |query| database.query_row(query, [], |row| row.get::<_, String>(0)).unwrap();
    assert_eq!(text("SELECT group_concat(name) FROM sqlite_schema"), "orders");
    assert_eq!(text("SELECT body FROM orders"), "kept");
    assert_eq!(text("SELECT CAST(user_version AS TEXT) FROM pragma_user_version"), "0");
}

#[test]
fn url_of_another_library_is_refused_with_its_spelling() {
    let fixture = Fixture::new();
    let file = fixture.path("locks.db");
    let file = file.display();

    for (url, spelling) in [
        (format!("sqlite:///.{file}"), format!("\"sqlite:.{file}\"")),
        (format!("sqlite:{file}?mode=rwc"), format!("\"sqlite:{file}\"")),
    ] {
        let ended = fixture.run(["run", "job", "--store", &url, "--", "true"]);

        ended.assert_refused(64, &[&spelling]);
    }
}

#[test]
fn default_store_and_nested_commands_work_in_a_folder_that_looks_like_options() {
    let fixture = Fixture::new();
    let state = fixture.path("page?id=7");
    let script = r#"cd "$XDG_STATE_HOME" &&
        fencelock show outer &&
        fencelock run inner --store sqlite:other.db -- fencelock show inner"#;

    let ended = fixture.run_with(
        &[("XDG_STATE_HOME", state.to_str().unwrap())],
        &["run", "outer", "--", "sh", "-c", script],
    );

    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(state.join("fencelock/locks.db").exists());
}

#[test]
fn nested_command_uses_the_same_file_however_an_absolute_url_starts() {
    let script = r#"fencelock show outer && fencelock run inner --store "$0" -- true"#;

    for start in ["sqlite:", "sqlite://", "sqlite:///", "sqlite:////"] {
        let fixture = Fixture::new();
        let url = format!("{start}{}", fixture.path("app.db").display());

        let ended = fixture.run(["run", "outer", "--store", &url, "--", "sh", "-c", script, &url]);

        assert_eq!(ended.code, 0, "{url}: {ended:?}");
        assert_eq!(ended.stderr, "", "{url}");
    }
}

#[test]
fn folder_of_the_default_store_may_start_with_two_slashes() {
    let fixture = Fixture::new();
    let state = format!("/{}", fixture.path("other").display());

    let ended = fixture.run_with(&[("XDG_STATE_HOME", &state)], &RUN);

    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(fixture.path("other/fencelock/locks.db").exists());
}

#[test]
fn url_with_two_slashes_is_refused() {
    let fixture = Fixture::new();
    let url = format!("sqlite:/{}", fixture.path("app.db").display());

    let ended = fixture.run(["ls", "--store", &url]);

    ended.assert_refused(64, &["invalid SQLite URL"]);
}
