//! Checks the table: its privileges, its publications, and tables in other schemas.

use fencelock_store::doctor::Check;
use tokio_postgres::Row;

use super::{access, query, query_one};
use crate::{
    sql::{
        catalog::{INIT_FIX, PUBLISHED_FIX},
        session::{Failure, Session},
    },
    table::schema::{LAYOUT, TABLE, quote},
};

const OWN: &str = "SELECT current_user::text AS role, c.relpersistence = 'p' AS is_logged, \
     CASE WHEN n.oid IS NULL THEN has_database_privilege(current_database(), 'CREATE') \
      ELSE has_schema_privilege(n.oid, 'CREATE') END AS may_create, \
     has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') \
      AND has_table_privilege(c.oid, 'INSERT') AND has_table_privilege(c.oid, 'UPDATE') \
      AND has_table_privilege(c.oid, 'DELETE') AS may_use \
     FROM (SELECT) one LEFT JOIN pg_namespace n ON n.nspname = $1::name \
     LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = $2::name";
const SUBSCRIPTIONS: &str = "SELECT FROM pg_subscription_rel JOIN pg_class c ON c.oid = srrelid \
     JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1::name AND c.relname = $2::name";
const OTHER_SCHEMAS: &str = "SELECT n.nspname::text AS schema, \
     has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS may_read \
     FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE n.nspname <> $1::name AND c.relname = $2::name AND c.relkind = 'r' ORDER BY 1 LIMIT 50";

pub(super) async fn checks(session: &Session) -> Result<Vec<Check>, Failure> {
    let mut checks = Vec::new();
    for facts in query(session, OWN).await? {
        checks.push(table(session, &facts)?);
    }
    if session.has_table {
        checks.push(access::check(session).await?);
    }
    checks.push(other_schemas(session).await?);
    checks.push(publications(session).await?);
    Ok(checks)
}

fn table(session: &Session, facts: &Row) -> Result<Check, Failure> {
    const NAME: &str = "table";

    let role = quote(facts.try_get("role")?);
    let table = &session.settings.sql.table;
    let schema = quote(&session.settings.sql.schema);

    Ok(match facts.try_get("is_logged")? {
        None if facts.try_get("may_create")? => {
            Check::ok(NAME, format!("the first lock will create {table}"))
        }
        None => Check::fail(
            NAME,
            format!("{table} does not exist, and {role} may not create it"),
            INIT_FIX,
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

async fn other_schemas(session: &Session) -> Result<Check, Failure> {
    const NAME: &str = "schemas";
    const FIX: &str = "give every client of the same locks the same ?schema=NAME";

    let mut live = Vec::new();
    let mut hidden = Vec::new();
    for row in query(session, OTHER_SCHEMAS).await? {
        let schema = quote(row.try_get("schema")?);
        if !row.try_get("may_read")? {
            hidden.push(schema);
            continue;
        }

        // A free lock's row shows that it was used within the retention time.
        let is_live =
            format!("SELECT EXISTS (SELECT FROM {schema}.{TABLE} WHERE delete_after > now())");
        match query_one(session, &is_live).await {
            Ok(found) if found.try_get(0)? => live.push(schema),
            Ok(_) => {}
            Err(_) => hidden.push(schema),
        }
    }
    let live = live.join(", ");
    let hidden = hidden.join(", ");

    Ok(if !live.is_empty() {
        Check::warn(
            NAME,
            format!("locks are also in use in the schema {live}, and do not exclude these"),
            FIX,
        )
    } else if !hidden.is_empty() {
        Check::unknown(NAME, format!("this role cannot read the locks in the schema {hidden}"), FIX)
    } else {
        Check::ok(NAME, "no other schema has locks in use")
    })
}

async fn publications(session: &Session) -> Result<Check, Failure> {
    const NAME: &str = "publications";

    if !query(session, SUBSCRIPTIONS).await?.is_empty() {
        let detail =
            "the table is a subscriber's copy, so its locks do not exclude the publisher's";
        return Ok(Check::warn(NAME, detail, "point every client at the publisher"));
    }

    let Some(names) = session.publications().await? else {
        return Ok(Check::ok(NAME, "none includes the table"));
    };

    let verb = if session.has_table { "includes" } else { "will include" };
    let detail = format!(
        "the publication {names} {verb} the table, which halts each subscriber that lacks it"
    );
    Ok(Check::warn(NAME, detail, PUBLISHED_FIX))
}
