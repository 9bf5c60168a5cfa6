//! The reply of a Redis server to INFO, and the facts that an import takes from it.

use anyhow::ensure;

use super::connect::SENTINEL_HINT;

/// The field of INFO that only a kvstore server has.
const KVSTORE_FIELD: &str = "kvstore_version:";

/// The text of the reply, which is empty if the user is not allowed to run INFO.
pub(super) struct ServerInfo(pub(super) String);

impl ServerInfo {
    pub(super) const fn is_available(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn is_kvstore(&self) -> bool {
        self.0.contains(KVSTORE_FIELD)
    }

    /// Names the server if it has its own commands for members that expire.
    pub(super) fn fork_with_member_expiries(&self) -> Option<&'static str> {
        if self.has_field("# KeyDB") {
            return Some("KeyDB");
        }
        self.0.lines().any(|line| line.starts_with("dragonfly_version:")).then_some("Dragonfly")
    }

    pub(super) fn has_field(&self, field: &str) -> bool {
        self.0.lines().any(|line| line.trim() == field)
    }

    /// Returns the Keyspace section. Returns `None` for kvstore, whose counts can be outdated.
    pub(super) fn exact_keyspace(&self) -> Option<&str> {
        if self.is_kvstore() {
            return None;
        }
        let (_, keyspace) = self.0.split_once("# Keyspace")?;
        Some(keyspace)
    }

    pub(super) fn databases_with_keys(&self) -> impl Iterator<Item = u64> {
        self.0.lines().filter_map(|line| {
            let (database, _) = line.strip_prefix("db")?.split_once(":keys=")?;
            database.parse().ok()
        })
    }
}

pub(super) fn check_server_is_usable(ping_error: &str, info: &ServerInfo) -> anyhow::Result<()> {
    ensure!(
        !ping_error.starts_with("NOAUTH"),
        "Redis requires a password; set the variable REDISCLI_AUTH to it"
    );
    ensure!(
        !ping_error.starts_with("LOADING") && !info.has_field("loading:1"),
        "Redis is still loading its data; wait, and run the import again"
    );
    ensure!(
        !info.has_field("redis_mode:sentinel") && !info.has_field("server_mode:sentinel"),
        "the server is a Redis Sentinel; {SENTINEL_HINT}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forks_with_member_expiries_are_recognized() {
        for (text, name) in [
            ("# Keyspace\r\n\r\n# KeyDB\r\nmvcc_depth:0\r\n", Some("KeyDB")),
            ("redis_version:7.4.0\r\ndragonfly_version:df-v1.30.0\r\n", Some("Dragonfly")),
            ("redis_version:7.4.0\r\n", None),
        ] {
            assert_eq!(ServerInfo(text.to_owned()).fork_with_member_expiries(), name);
        }
    }
}
