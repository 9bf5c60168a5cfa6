//! Names the other roles that can reach the tables, and so bypass kvstore's tokens.

use kvstore_postgres::OtherRoles;

use crate::commands::doctor::diagnosis::Diagnosis;

const ROLES: &str = "roles";

/// Returns `None` if no other role has access, as before the tables exist.
pub(super) fn diagnose_roles(roles: &OtherRoles) -> Option<Diagnosis> {
    let administrators = roles.administrators.join(", ");
    if roles.grantees.is_empty() {
        let detail = format!(
            "the only other roles that can reach the tables are superusers or owners: \
             {administrators}"
        );
        return (!administrators.is_empty()).then(|| Diagnosis::ok(ROLES, detail));
    }

    let mut detail = format!("other roles can reach the tables: {}", roles.grantees.join(", "));
    if !administrators.is_empty() {
        detail += &format!("; so can these superusers or owners: {administrators}");
    }
    let advice = "these roles need no kvstore token, so revoke the privileges or memberships of any \
        that serves web requests or does not need the data";
    Some(Diagnosis::warning(ROLES, detail, advice))
}
