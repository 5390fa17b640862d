//! Checks which other roles can read or change the locks.

mod catalog;
mod fix;

use fencelock_store::doctor::Check;

use self::{
    catalog::{Grant, PUBLIC, Role},
    fix::Fix,
};
use crate::sql::session::{Failure, Session};

const NAME: &str = "access";

/// What a reported role can do with the locks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    /// It can change them, and nothing shows that it is meant to.
    Writer,
    /// It looks like a Fencelock client or an administrator.
    Client,
    /// Backups need to read the table, so readers are only named.
    Reader,
}

pub(super) async fn check(session: &Session) -> Result<Check, Failure> {
    let roles = catalog::roles(session).await?;
    let grants = catalog::grants(session).await?;
    let public_may_read = roles.iter().any(|role| role.name == PUBLIC && role.may_read);
    let roles_with = |access| -> Vec<&Role> {
        let has_access =
            |role: &&Role| classify(role, &roles, &grants, public_may_read) == Some(access);
        roles.iter().filter(has_access).collect()
    };

    let mut findings = Vec::new();
    for (access, ability) in [
        (Access::Writer, "can change locks"),
        (Access::Client, "can also use and break these locks"),
        (Access::Reader, "can read the holders' tokens, but cannot change a lock"),
    ] {
        let names: Vec<_> = roles_with(access).iter().map(|role| role.name.as_str()).collect();
        if !names.is_empty() {
            findings.push(format!("{} {ability}", names.join(", ")));
        }
    }

    if findings.is_empty() {
        let detail = "no other role can use the table, except its owner and superusers";
        return Ok(Check::ok(NAME, detail));
    }

    let writers = roles_with(Access::Writer);
    if writers.is_empty() {
        return Ok(Check::ok(NAME, findings.join("; ")));
    }

    // A server may hide this catalog. The fix then describes the step instead of giving its SQL.
    let memberships = catalog::memberships(session).await.unwrap_or_default();
    let fix = Fix::new(&session.settings.sql.table, &writers, &roles, &grants, &memberships);

    findings.extend(fix.costs());
    Ok(Check::warn(NAME, findings.join("; "), fix.steps()))
}

/// Returns `None` for a role that is not worth naming.
fn classify(
    role: &Role,
    roles: &[Role],
    grants: &[Grant],
    public_may_read: bool,
) -> Option<Access> {
    if role.is_expected {
        return None;
    }

    let has_grant_to_write = grants.iter().any(|grant| grant.grantee == role.name);
    // A group without a grant of its own is reported through its members that can log in.
    if !role.can_log_in && !role.has_grant_to_read && !has_grant_to_write {
        return None;
    }

    if role.has_client_privileges && roles.iter().any(|client| logs_in_through(client, role)) {
        return Some(Access::Client);
    }
    if has_grant_to_write {
        return Some(Access::Writer);
    }
    if !role.sources.is_empty() {
        // Hosted services give their customers such a role instead of a superuser.
        return Some(if role.manages_roles { Access::Client } else { Access::Writer });
    }

    if role.owns_schema {
        return Some(Access::Client);
    }

    // What a role can do only as part of `PUBLIC` is reported once, under that name.
    let reads_in_own_right = role.has_grant_to_read || (role.may_read && !public_may_read);
    (reads_in_own_right && !role.may_write).then_some(Access::Reader)
}

/// Returns `true` if `client` is a client that is `role`, or gets its privileges from that group.
///
/// A superuser is a member of every role, so it does not count.
fn logs_in_through(client: &Role, role: &Role) -> bool {
    let is_member = client.name == role.name || client.sources.contains(&role.name);
    is_member && !client.is_expected && client.can_log_in && client.has_client_privileges
}
