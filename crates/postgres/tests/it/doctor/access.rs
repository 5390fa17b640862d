//! Tests which roles the `access` check reports, and follows its fixes.

use fencelock_store::{
    Store,
    doctor::{Check, Status},
};
use fencelock_testkit::Postgres;

use super::check;
use crate::support::{soon, store};

/// A server whose lock table belongs to `shop`, which is not a superuser. `app` is a client.
struct Shop(Postgres);

impl Shop {
    async fn start() -> Self {
        let shop = Self(Postgres::start());
        shop.sql("CREATE ROLE shop LOGIN; CREATE ROLE app LOGIN; CREATE ROLE reports LOGIN");
        shop.sql("CREATE ROLE team; GRANT CREATE ON SCHEMA public TO shop");

        let owner = store(&shop.url_of("shop"));
        owner.create_table(soon(&owner)).await.unwrap();
        owner.close().await;

        shop.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON fencelock_locks TO app");
        shop
    }

    fn url_of(&self, role: &str) -> String {
        format!("{}?user={role}", self.0.url())
    }

    #[track_caller]
    fn sql(&self, script: &str) -> String {
        self.0.sql(script)
    }

    async fn access(&self) -> Check {
        check(&self.url_of("shop"), "access").await
    }

    /// Expects a warning, runs its fix as the role that it names, and expects that to clear it.
    async fn follow_fix(&self) -> Check {
        let warning = self.access().await;
        assert_eq!(warning.status, Status::Warn, "{warning:?}");

        let (condition, statements) = warning.fix.as_ref().unwrap().split_once("run: ").unwrap();
        let role = if condition.contains("as a superuser") { "NONE" } else { "shop" };
        self.sql(&format!("SET ROLE {role}; {statements}"));

        let after = self.access().await;
        assert_eq!(after.status, Status::Ok, "{after:?} after {warning:?}");
        assert_eq!(check(&self.url_of("app"), "table").await.status, Status::Ok, "{warning:?}");
        warning
    }
}

/// Returns the roles that a warning names as able to change locks.
fn writers(warning: &Check) -> &str {
    warning.detail.split_once(" can change locks").unwrap().0
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_role_that_can_only_read_is_named_without_a_warning_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT ON fencelock_locks TO reports");
    shop.sql("CREATE ROLE backup LOGIN IN ROLE pg_read_all_data");

    let access = shop.access().await;

    assert_eq!(access.status, Status::Ok);
    assert!(access.detail.contains("; backup, reports can read"), "{access:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn privileges_that_change_no_lock_are_ignored_needs_postgres() {
    let shop = Shop::start().await;
    // This leaves `REFERENCES` and, from PostgreSQL 17, `MAINTAIN`.
    shop.sql("GRANT ALL ON fencelock_locks TO team");
    shop.sql(
        "REVOKE SELECT, INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER ON fencelock_locks FROM team",
    );
    shop.sql("GRANT REFERENCES (name) ON fencelock_locks TO reports");

    assert_eq!(shop.access().await.detail, "app can also use and break these locks");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_privilege_on_a_dropped_column_is_ignored_needs_postgres() {
    let shop = Shop::start().await;

    shop.sql("ALTER TABLE fencelock_locks ADD note text");
    shop.sql("GRANT UPDATE (note) ON fencelock_locks TO PUBLIC");
    shop.sql("ALTER TABLE fencelock_locks DROP note");

    assert_eq!(shop.access().await.status, Status::Ok);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fix_revokes_each_privilege_that_changes_locks_but_not_select_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT ON fencelock_locks TO reports");

    for privilege in ["INSERT", "DELETE", "TRUNCATE", "TRIGGER", "INSERT (name)", "UPDATE (name)"] {
        shop.sql(&format!("GRANT {privilege} ON fencelock_locks TO reports"));

        assert_eq!(writers(&shop.follow_fix().await), "reports", "{privilege}");
    }

    assert!(shop.access().await.detail.contains("reports can read"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_to_public_is_reported_once_needs_postgres() {
    let shop = Shop::start().await;

    for privilege in ["ALL", "UPDATE (name)"] {
        shop.sql(&format!("GRANT {privilege} ON fencelock_locks TO PUBLIC"));

        assert_eq!(writers(&shop.follow_fix().await), "PUBLIC", "{privilege}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fix_revokes_a_privilege_that_was_passed_on_needs_postgres() {
    let shop = Shop::start().await;

    for (grantor, held, passed) in [
        ("team", "DELETE", "DELETE"),
        ("team", "UPDATE", "UPDATE (name)"),
        ("team", "UPDATE (name)", "UPDATE (name)"),
        ("app", "DELETE", "DELETE"),
        ("app", "UPDATE", "UPDATE (name)"),
    ] {
        shop.sql(&format!("GRANT {held} ON fencelock_locks TO {grantor} WITH GRANT OPTION"));
        shop.sql(&format!("SET ROLE {grantor}; GRANT {passed} ON fencelock_locks TO reports"));

        let warning = shop.follow_fix().await;

        let cost = format!("from every role that got them through {grantor}");
        assert!(warning.detail.contains(&cost), "{warning:?}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fix_follows_a_chain_of_grant_options_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("CREATE ROLE worker LOGIN; GRANT ALL ON fencelock_locks TO worker");
    shop.sql("GRANT DELETE ON fencelock_locks TO app WITH GRANT OPTION");
    shop.sql("SET ROLE app; GRANT DELETE ON fencelock_locks TO worker WITH GRANT OPTION");
    shop.sql("SET ROLE worker; GRANT DELETE ON fencelock_locks TO reports");

    assert_eq!(writers(&shop.follow_fix().await), "reports");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_group_loses_its_grant_and_keeps_its_members_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT ON fencelock_locks TO reports");
    shop.sql("GRANT DELETE ON fencelock_locks TO team; GRANT team TO reports");

    assert_eq!(writers(&shop.follow_fix().await), "reports, team");
    assert_eq!(shop.sql("SELECT pg_has_role('reports', 'team', 'MEMBER')"), "t");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_fix_ends_a_membership_that_lets_a_role_write_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT ON fencelock_locks TO reports");
    shop.sql("CREATE ROLE admin SUPERUSER; CREATE ROLE staff ROLE reports");

    for membership in [
        "GRANT shop TO reports",
        "GRANT pg_write_all_data TO reports",
        "GRANT admin TO reports",
        "GRANT shop TO team WITH ADMIN OPTION; SET ROLE team; GRANT shop TO reports",
        "GRANT pg_write_all_data TO team; GRANT team TO reports",
        // The role can still write after `SET ROLE`.
        "ALTER ROLE reports NOINHERIT; GRANT app TO reports",
    ] {
        shop.sql(membership);

        let warning = shop.follow_fix().await;

        assert_eq!(writers(&warning), "reports", "{membership}");
        assert!(warning.detail.contains("in every database"), "{warning:?}");
    }

    assert_eq!(shop.sql("SELECT pg_has_role('reports', 'staff', 'MEMBER')"), "t");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_member_with_its_own_grant_of_update_is_a_client_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT shop TO reports");
    assert!(shop.access().await.detail.contains("grant it UPDATE on the table"));

    shop.sql("GRANT UPDATE ON fencelock_locks TO reports");

    assert_eq!(shop.access().await.detail, "app, reports can also use and break these locks");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn clients_that_share_a_group_are_named_without_a_warning_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT ALL ON fencelock_locks TO team");
    shop.sql("CREATE ROLE blue LOGIN; CREATE ROLE green LOGIN");

    for group in ["team", "shop"] {
        shop.sql(&format!("GRANT {group} TO blue, green"));

        let access = check(&shop.url_of("blue"), "access").await;

        assert_eq!(access.detail, "app, green can also use and break these locks", "{group}");
        shop.sql(&format!(
            "REVOKE {group} FROM blue, green; REVOKE ALL ON fencelock_locks FROM team"
        ));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_group_of_clients_is_named_without_a_warning_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT, INSERT, UPDATE, DELETE ON fencelock_locks TO team");
    assert_eq!(writers(&shop.access().await), "team");

    shop.sql("CREATE ROLE web LOGIN IN ROLE team");

    assert_eq!(shop.access().await.detail, "app, team, web can also use and break these locks");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_owner_of_the_schema_is_not_called_a_reader_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT SELECT ON fencelock_locks TO reports; ALTER SCHEMA public OWNER TO reports");

    assert_eq!(shop.access().await.detail, "app, reports can also use and break these locks");
}

/// Hosted services give their customers such a role instead of a superuser.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_administrator_of_roles_is_named_without_a_warning_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT pg_write_all_data TO team; CREATE ROLE master LOGIN CREATEROLE IN ROLE team");

    assert_eq!(shop.access().await.detail, "app, master can also use and break these locks");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_hidden_membership_gets_advice_in_words_needs_postgres() {
    let shop = Shop::start().await;
    shop.sql("GRANT shop TO reports; REVOKE SELECT ON pg_auth_members FROM PUBLIC");

    let access = shop.access().await;

    assert_eq!(writers(&access), "reports");
    assert!(
        access.fix.unwrap().ends_with("end the membership that makes reports a member of shop")
    );
}
