//! Checks whether a server's set-up keeps the locks that it grants.

use fencelock_store::{
    Reply, StoreError, StoreErrorKind,
    doctor::{Check, Diagnosis, Status},
};
use tokio_postgres::{Row, types::Type};

use crate::{
    error,
    sql::session::{Failure, Session},
    table::schema::{LAYOUT, TABLE, quote},
};

/// A snapshot older than this many seconds noticeably slows a busy lock.
const OLD_SNAPSHOT_SECONDS: i64 = 60;
const UNLESS_FAILOVER: &str =
    "across crashes and restarts, but not across a failover to an asynchronous replica";

const FACTS: &str = "SELECT current_setting('server_version') AS version, current_user::text AS role, \
     current_setting('fsync')::bool AS fsync, current_setting('full_page_writes')::bool AS full_pages, \
     current_setting('synchronous_standby_names') <> '' AS is_synchronous, \
     (SELECT count(*) FROM pg_stat_replication) AS replicas, \
     (SELECT count(sync_state) FROM pg_stat_replication) AS visible, \
     (SELECT count(*) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')) AS synchronous, \
     (SELECT extract(epoch FROM now() - min(xact_start))::bigint FROM pg_stat_activity \
      WHERE datname = current_database() AND backend_type = 'client backend' \
      AND (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL)) AS oldest, \
     c.relpersistence = 'p' AS is_logged, \
     CASE WHEN n.oid IS NULL THEN has_database_privilege(current_database(), 'CREATE') \
      ELSE has_schema_privilege(n.oid, 'CREATE') END AS may_create, \
     has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') \
      AND has_table_privilege(c.oid, 'INSERT') AND has_table_privilege(c.oid, 'UPDATE') \
      AND has_table_privilege(c.oid, 'DELETE') AS may_use \
     FROM (SELECT) one LEFT JOIN pg_namespace n ON n.nspname = $1::name \
     LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = $2::name";

/// Returns the diagnosis of a store that could not be examined.
pub(crate) fn failed(error: &StoreError) -> Diagnosis {
    let fix = match error.kind() {
        StoreErrorKind::Denied => "check the role, its password and the server's pg_hba.conf",
        StoreErrorKind::Config => "correct the URL or the table, as the message says",
        _ => "check the URL, and that the server is a running primary",
    };
    Diagnosis::new(
        vec![Check::fail(Check::CONNECTION, error::with_causes(error), fix)],
        UNLESS_FAILOVER,
    )
}

/// Runs every check that needs only the request connection.
pub(crate) async fn examine(session: &mut Session) -> Result<Reply<Diagnosis>, Failure> {
    let has_table = session.catalog().await?.has_table;
    let parameters = [(&session.settings.sql.schema as _, Type::TEXT), (&TABLE as _, Type::TEXT)];
    let facts = session.client().query_typed_one(FACTS, &parameters).await?;
    let server = format!("PostgreSQL {} is a primary", facts.try_get::<_, &str>("version")?);
    // With an undecided connection, the caller skips the trial lock, which would create the table.
    let connection = if has_table {
        Check::ok(Check::CONNECTION, server)
    } else {
        let detail =
            format!("{server}, but no lock was tried, because the table does not exist yet");
        Check::unknown(Check::CONNECTION, detail, "run `fencelock init`, and then this again")
    };
    let replication = replication(&facts)?;
    let condition = if facts.try_get("is_synchronous")? && replication.status == Status::Ok {
        "across crashes, restarts and a failover to a synchronous replica that is up to date"
    } else {
        UNLESS_FAILOVER
    };
    let checks =
        vec![connection, table(session, &facts)?, fsync(&facts)?, replication, snapshots(&facts)?];
    Ok(Reply::new(Diagnosis::new(checks, condition)))
}

fn table(session: &Session, facts: &Row) -> Result<Check, Failure> {
    const NAME: &str = "table";
    let (sql, role) = (&session.settings.sql, quote(facts.try_get("role")?));
    let (table, schema) = (&sql.table, quote(&sql.schema));
    Ok(match facts.try_get("is_logged")? {
        None if facts.try_get("may_create")? => {
            Check::ok(NAME, format!("the first lock will create {table}"))
        }
        None => Check::fail(
            NAME,
            format!("{table} does not exist, and {role} may not create it"),
            "run `fencelock init` as a role that may",
        ),
        Some(false) => Check::fail(
            NAME,
            format!("{table} is unlogged, so a crash or failover empties it"),
            format!("ALTER TABLE {table} SET LOGGED"),
        ),
        Some(true) if !facts.try_get("may_use")? => Check::fail(
            NAME,
            format!("{role} lacks a privilege on {table}"),
            format!(
                "GRANT USAGE ON SCHEMA {schema} TO {role}; \
                 GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role}"
            ),
        ),
        Some(true) => Check::ok(NAME, format!("{table} has layout {LAYOUT}")),
    })
}

fn fsync(facts: &Row) -> Result<Check, Failure> {
    const NAME: &str = "durability";
    let fix = |setting| format!("ALTER SYSTEM SET {setting} = on; then SELECT pg_reload_conf()");
    Ok(if !facts.try_get("fsync")? {
        Check::warn(NAME, "fsync is off, so a power failure can lose locks", fix("fsync"))
    } else if !facts.try_get("full_pages")? {
        let detail =
            "full_page_writes is off, which is safe only on storage with atomic page writes";
        Check::warn(NAME, detail, fix("full_page_writes"))
    } else {
        Check::ok(NAME, "each grant is flushed to disk before it is reported")
    })
}

fn replication(facts: &Row) -> Result<Check, Failure> {
    const NAME: &str = "replication";
    let count = |column| facts.try_get::<_, i64>(column);
    let (replicas, synchronous) = (count("replicas")?, count("synchronous")?);
    let is_synchronous = facts.try_get("is_synchronous")?;
    Ok(match (is_synchronous, replicas) {
        (false, 0) => Check::ok(NAME, "no replica is connected"),
        (false, _) => Check::warn(
            NAME,
            "replication is asynchronous, so a failover can lose locks",
            "set synchronous_standby_names, and promote only a synchronous replica",
        ),
        (true, _) if count("visible")? < replicas => Check::unknown(
            NAME,
            "commits wait for synchronous replicas, but this role cannot see which ones those are",
            "run this as a member of pg_monitor",
        ),
        (true, _) if synchronous == 0 => Check::fail(
            NAME,
            "commits wait for a synchronous replica, but none is connected",
            "start the replica, or correct synchronous_standby_names",
        ),
        (true, _) if synchronous < replicas => Check::warn(
            NAME,
            format!("only {synchronous} of {replicas} replicas confirm each commit"),
            "make sure that a failover promotes only a synchronous replica",
        ),
        (true, _) => Check::ok(NAME, "every replica is synchronous"),
    })
}

fn snapshots(facts: &Row) -> Result<Check, Failure> {
    const NAME: &str = "snapshots";
    Ok(match facts.try_get::<_, Option<i64>>("oldest")? {
        Some(seconds) if seconds >= OLD_SNAPSHOT_SECONDS => Check::warn(
            NAME,
            format!(
                "a transaction has been open for {seconds} s, so old row versions accumulate and \
                 slow busy locks"
            ),
            "end that transaction, or keep locks in a database of their own",
        ),
        _ => Check::ok(NAME, "no long transaction is visible to this role"),
    })
}

/// Reports the result of an attempt to subscribe.
pub(crate) fn notifications(result: Result<(), StoreError>) -> Check {
    const NAME: &str = "notifications";
    match result {
        Ok(()) => Check::ok(NAME, "waiters are notified of a release"),
        Err(error) if error.kind() == StoreErrorKind::Unsupported => Check::warn(
            NAME,
            "the connection is pooled by transaction; locks are safe, but hand-offs are slower",
            "for faster hand-offs, connect directly or through a pooler in session mode",
        ),
        Err(error) => Check::unknown(
            NAME,
            format!("subscribing failed: {error}"),
            "allow two connections for each client; until then, waiters poll",
        ),
    }
}
