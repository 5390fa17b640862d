//! Builds the statements that stop roles from changing locks, and says what else they take away.

use std::collections::BTreeSet;

use super::catalog::{Grant, Membership, Role};

/// The privileges that can change a lock. The fix leaves `SELECT`, which a backup may need.
const WRITE: &str = "INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER";

/// What must be revoked so that some roles can no longer write.
pub(super) struct Fix<'a> {
    table: &'a str,
    /// The writers with a grant of their own.
    grantees: BTreeSet<&'a str>,
    /// The roles other than the owner through which a grant has reached or left a writer.
    grantors: BTreeSet<&'a str>,
    /// The grants on single columns that `grantors` have made.
    column_grants: Vec<&'a Grant>,
    /// The memberships through which a writer could still write without those grants.
    memberships: Vec<&'a Membership>,
    /// Each writer and source whose membership is hidden or implicit.
    unlisted: Vec<(&'a str, &'a str)>,
}

impl<'a> Fix<'a> {
    pub(super) fn new(
        table: &'a str,
        writers: &[&'a Role],
        roles: &[Role],
        grants: &'a [Grant],
        all_memberships: &'a [Membership],
    ) -> Self {
        let is_writer = |name: &&str| writers.iter().any(|writer| writer.name == *name);
        let grantees: BTreeSet<_> =
            grants.iter().map(|grant| grant.grantee.as_str()).filter(is_writer).collect();

        let grantors = grantors(&grantees, grants);
        let is_passed_on = |grant: &Grant| {
            grant.grantor.as_deref().is_some_and(|grantor| grantors.contains(grantor))
        };
        let column_grants =
            grants.iter().filter(|grant| grant.column.is_some() && is_passed_on(grant)).collect();

        // Revoking a group's grant touches only the locks, so its members can stay.
        let remains = |source: &&String| !grantees.contains(source.as_str());
        let still_writes = |name: &str| {
            let role = roles.iter().find(|role| role.name == name);
            role.is_some_and(|role| role.sources.iter().any(|source| remains(&source)))
        };

        let mut memberships = Vec::new();
        let mut unlisted = Vec::new();
        for writer in writers {
            let Some(source) = writer.sources.iter().find(remains) else { continue };

            let own = all_memberships.iter().filter(|membership| membership.member == writer.name);
            let to_end: Vec<_> =
                own.filter(|membership| still_writes(&membership.parent)).collect();
            if to_end.is_empty() {
                unlisted.push((writer.name.as_str(), source.as_str()));
            }
            memberships.extend(to_end);
        }

        Self { table, grantees, grantors, column_grants, memberships, unlisted }
    }

    /// Returns what the fix takes away besides the writers' access to the locks.
    pub(super) fn costs(&self) -> Vec<String> {
        let mut costs = Vec::new();
        if !self.grantors.is_empty() {
            costs.push(format!(
                "the fix also takes the privileges to write this table from every role that got \
                 them through {}, so grant them again to any client among those",
                list(&self.grantors)
            ));
        }
        if !self.memberships.is_empty() || !self.unlisted.is_empty() {
            costs.push(
                "ending a membership takes away all that it gives, in every database, also from \
                 any role that it was passed on to; to keep a login role's membership and accept \
                 it as a client, grant it UPDATE on the table instead"
                    .to_owned(),
            );
        }
        costs
    }

    /// Returns the advice, which ends with the statements.
    pub(super) fn steps(&self) -> String {
        let mut steps = Vec::new();
        for (writer, source) in &self.unlisted {
            steps.push(format!("end the membership that makes {writer} a member of {source}"));
        }

        let statements = self.statements();
        if !statements.is_empty() {
            let who = if self.memberships.is_empty() { "the table's owner" } else { "a superuser" };
            steps.push(format!("as {who}, run: {}", statements.join("; ")));
        }

        format!("unless a Fencelock client gets its privileges that way, {}", steps.join(", and "))
    }

    fn statements(&self) -> Vec<String> {
        let table = self.table;
        let mut statements = Vec::new();

        // These come first, because `CASCADE` spares the grants of a member of the table's owner.
        for Membership { member, parent, grantor } in &self.memberships {
            let granted_by = match grantor {
                Some(grantor) => format!(" GRANTED BY {grantor}"),
                None => String::new(),
            };
            statements.push(format!("REVOKE {parent} FROM {member}{granted_by} CASCADE"));
        }

        if !self.grantees.is_empty() {
            let grantees = list(&self.grantees);
            statements.push(format!("REVOKE {WRITE} ON {table} FROM {grantees} CASCADE"));
        }

        // The owner can revoke another role's grant only by revoking that role's grant option.
        let other_grantors = &self.grantors - &self.grantees;
        if !other_grantors.is_empty() {
            let grantors = list(&other_grantors);
            statements.push(format!(
                "REVOKE GRANT OPTION FOR {WRITE} ON {table} FROM {grantors} CASCADE"
            ));
        }

        // `CASCADE` reaches a grant on a column only from a grant option on that same column.
        for grant in &self.column_grants {
            let (Some(grantor), Some(column)) = (&grant.grantor, &grant.column) else { continue };
            let privilege = format!("{} ({column}) ON {table}", grant.privilege);
            statements.push(format!("GRANT {privilege} TO {grantor} WITH GRANT OPTION"));
            statements.push(format!("REVOKE {privilege} FROM {grantor} CASCADE"));
        }

        statements
    }
}

/// Returns the roles whose grants the fix removes: the `grantees` that have made any, and each role
/// in a chain of grants from the owner to one of the `grantees`.
fn grantors<'a>(grantees: &BTreeSet<&'a str>, grants: &'a [Grant]) -> BTreeSet<&'a str> {
    let mut grantors = BTreeSet::new();
    let mut pending: Vec<_> = grantees.iter().copied().collect();

    while let Some(role) = pending.pop() {
        for grant in grants {
            let Some(grantor) = grant.grantor.as_deref() else { continue };
            let involves_role = grant.grantee == role || grantor == role;
            if involves_role && grantors.insert(grantor) {
                pending.push(grantor);
            }
        }
    }
    grantors
}

fn list(names: &BTreeSet<&str>) -> String {
    names.iter().copied().collect::<Vec<_>>().join(", ")
}
