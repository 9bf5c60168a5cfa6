//! Lists the other roles that can reach the tables. kvstore closes them to the
//! [web roles](crate::database::schema::web_access), but a service such as PostgREST may use any name.

use tokio_postgres::{Client, Error};

const LIST_ROLES: &str =
    concat!(include_str!("../sql/needed_privileges.sql"), include_str!("../sql/other_roles.sql"));

/// The roles that can read or change a table or a sequence, apart from the connection's own role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherRoles {
    /// The superusers and the owners of the tables.
    pub administrators: Vec<String>,
    /// The roles that have a privilege, or are members of a role that has one.
    pub grantees: Vec<String>,
}

impl OtherRoles {
    pub(super) async fn find(client: &Client) -> Result<Self, Error> {
        let mut roles = Self::default();
        for row in client.query_typed(LIST_ROLES, &[]).await? {
            let name = row.try_get("name")?;
            if row.try_get("is_administrator")? {
                roles.administrators.push(name);
            } else {
                roles.grantees.push(name);
            }
        }
        Ok(roles)
    }
}
