//! Reads the roles, grants and memberships that give access to the table.
//!
//! Every name is quoted for SQL.

use crate::{
    doctor::query,
    sql::session::{Failure, Session},
};

/// The name that stands for every role.
pub(super) const PUBLIC: &str = "PUBLIC";

/// From PostgreSQL 16, each grantor's grant of a membership must be revoked separately.
const MEMBERSHIPS: &str = "SELECT quote_ident(pg_get_userbyid(member)) AS member, \
     quote_ident(pg_get_userbyid(roleid)) AS parent, \
     CASE WHEN current_setting('server_version_num')::int >= 160000 \
      THEN quote_ident(pg_get_userbyid(grantor)) END AS grantor \
     FROM pg_auth_members ORDER BY 1, 2, 3";

/// What a role, or [`PUBLIC`], can do with the table.
pub(super) struct Role {
    pub(super) name: String,
    /// It is a superuser, the table's owner, this client's role or a group that this client uses.
    pub(super) is_expected: bool,
    pub(super) can_log_in: bool,
    pub(super) manages_roles: bool,
    /// It can drop the table, as the schema's owner or a member of that role.
    pub(super) owns_schema: bool,
    pub(super) has_grant_to_read: bool,
    pub(super) may_read: bool,
    pub(super) may_write: bool,
    /// It has or inherits a grant of `UPDATE` on the table, or writes through this client's group.
    pub(super) has_client_privileges: bool,
    /// The roles that can write in their own right, and that this role is or is a member of.
    pub(super) sources: Vec<String>,
}

/// A grant of a privilege that can change a lock.
pub(super) struct Grant {
    pub(super) grantee: String,
    /// `None` stands for the table's owner.
    pub(super) grantor: Option<String>,
    pub(super) privilege: String,
    pub(super) column: Option<String>,
}

/// A direct membership of one role in another.
pub(super) struct Membership {
    pub(super) member: String,
    pub(super) parent: String,
    pub(super) grantor: Option<String>,
}

pub(super) async fn roles(session: &Session) -> Result<Vec<Role>, Failure> {
    let mut roles = Vec::new();
    for row in query(session, include_str!("roles.sql")).await? {
        roles.push(Role {
            name: row.try_get("name")?,
            is_expected: row.try_get("is_expected")?,
            can_log_in: row.try_get("can_log_in")?,
            manages_roles: row.try_get("manages_roles")?,
            owns_schema: row.try_get("owns_schema")?,
            has_grant_to_read: row.try_get("has_grant_to_read")?,
            may_read: row.try_get("may_read")?,
            may_write: row.try_get("may_write")?,
            has_client_privileges: row.try_get("has_client_privileges")?,
            sources: row.try_get("sources")?,
        });
    }
    Ok(roles)
}

pub(super) async fn grants(session: &Session) -> Result<Vec<Grant>, Failure> {
    let mut grants = Vec::new();
    for row in query(session, include_str!("grants.sql")).await? {
        grants.push(Grant {
            grantee: row.try_get("grantee")?,
            grantor: row.try_get("grantor")?,
            privilege: row.try_get("privilege")?,
            column: row.try_get("column_name")?,
        });
    }
    Ok(grants)
}

pub(super) async fn memberships(session: &Session) -> Result<Vec<Membership>, Failure> {
    let mut memberships = Vec::new();
    for row in query(session, MEMBERSHIPS).await? {
        memberships.push(Membership {
            member: row.try_get("member")?,
            parent: row.try_get("parent")?,
            grantor: row.try_get("grantor")?,
        });
    }
    Ok(memberships)
}
