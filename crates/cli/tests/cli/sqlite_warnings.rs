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
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(ended.stderr, "");

    let check = ended.objects().into_iter().find(|check| check["check"] == "tables");
    check.expect("a check of the tables")
}

/// Returns a URL that is relative in SQLAlchemy, and here selects `locks.db` in the fixture.
fn dotted_url(fixture: &Fixture) -> String {
    format!("sqlite:///.{}", fixture.path("locks.db").display())
}

#[test]
fn foreign_table_is_mentioned_only_with_verbose() {
    let fixture = with_orders();

    let normal = fixture.run(RUN);
    let verbose = fixture.run(["run", "job", "-v", "--", "true"]);

    assert_eq!(normal.code, 0);
    assert_eq!(normal.stderr, "");
    assert_eq!(verbose.code, 0);
    assert_eq!(verbose.stderr.matches("\"orders\"").count(), 1, "{verbose:?}");
}

#[test]
fn doctor_reports_a_foreign_table_but_not_statistics() {
    let fixture = with_orders();

    let shared = tables_check(&fixture);
    open(&fixture).execute_batch("DROP TABLE orders; ANALYZE").unwrap();
    let alone = tables_check(&fixture);

    assert_eq!(shared["status"], "warn");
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
    assert_eq!(shared["status"], "warn");
    assert!(shared["detail"].as_str().unwrap().contains("\"_migrations\""), "{shared}");
}

#[test]
fn changed_user_version_is_explained_only_by_a_foreign_table() {
    for (version, code, reason) in
        [(5, 78, "use the newer fencelock"), (1, 70, "duplicate column name")]
    {
        let fixture = with_orders();
        open(&fixture).pragma_update(None, "user_version", version).unwrap();

        let shared = fixture.run(RUN);
        let doctor = fixture.run(["doctor"]);
        open(&fixture).execute_batch("DROP TABLE orders").unwrap();
        let alone = fixture.run(RUN);

        shared.assert_refused(code, &[reason, "\"orders\"", "docs/operating/runbook.md"]);
        assert!(doctor.stdout.contains("\"orders\""), "{doctor:?}");
        alone.assert_refused(code, &[reason]);
        assert!(!alone.stderr.contains("runbook"), "{alone:?}");
    }
}

/// Runs the runbook's statements as `sqlite3 -bail` does: it closes the file at the first error.
fn follow_runbook(fixture: &Fixture) -> rusqlite::Result<()> {
    let runbook = include_str!("../../../../docs/operating/runbook.md");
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
fn offered_url_selects_the_same_locks_without_a_warning() {
    let fixture = Fixture::new();
    let plain = format!("sqlite:{}", fixture.path("locks.db").display());

    let dotted = fixture.run(["acquire", "job", "--store", &dotted_url(&fixture)]);
    let offered = fixture.run(["acquire", "job", "-n", "--store", &plain]);

    assert_eq!(dotted.code, 0);
    dotted.assert_one_line(&["warning: ", &format!("{plain:?}")]);
    assert_eq!(offered.code, 75);
    assert!(!offered.stderr.contains("warning"), "{offered:?}");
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

#[test]
fn options_in_a_configuration_file_stay_in_the_name_with_a_warning() {
    let fixture = Fixture::new();
    fixture.write("fencelock.toml", "store = \"sqlite:locks.db?mode=rwc\"\n");
    let file = fixture.path("locks.db?mode=rwc");

    let ended = fixture.run(RUN);

    assert_eq!(ended.code, 0);
    ended.assert_one_line(&["warning: ", &format!("{file:?}"), "stop all clients"]);
    assert!(file.exists());
}

#[test]
fn url_warning_stays_out_of_json_and_obeys_quiet() {
    let fixture = Fixture::new();
    let url = dotted_url(&fixture);

    let json = fixture.run(["acquire", "one", "--json", "--store", &url]);
    let quiet = fixture.run(["acquire", "two", "--quiet", "--store", &url]);

    assert_eq!(json.objects().len(), 1);
    json.assert_one_line(&["three slashes"]);
    assert_eq!(quiet.code, 0);
    assert_eq!(quiet.stderr, "");
}
