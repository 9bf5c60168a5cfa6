//! The replies of a Redis server to HELLO and INFO, and the facts that an import takes from them.

use std::collections::HashMap;

use anyhow::{bail, ensure};
use redis::{Value, cmd};

use super::connection::{RedisConnection, ReplySize, SENTINEL_HINT, parse_reply};

/// The latest major and minor versions whose kinds of data the import knows.
const NEWEST_KNOWN_VERSIONS: [(&str, (u32, u32)); 2] = [("redis", (8, 12)), ("valkey", (9, 2))];

pub(super) struct ServerInfo {
    /// The text fields of HELLO, which every user may run. A server before Redis 6 has none.
    greeting: HashMap<String, String>,
    /// The reply to INFO, which is empty if the user may not run it.
    text: String,
}

impl ServerInfo {
    pub(super) fn read(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        let greeting = match connection.run::<HashMap<String, Value>>(cmd("HELLO").arg(2))? {
            Ok(fields) => fields,
            Err(error) if error.starts_with("ERR unknown command") => HashMap::new(),
            Err(error) => bail!("Redis has rejected HELLO ({error}); import an RDB file"),
        };
        let greeting = greeting
            .into_iter()
            .filter_map(|(name, value)| Some((name, parse_reply(Some(value)).ok()?)))
            .collect();

        let mut info = Self { greeting, text: String::new() };
        info.refresh(connection)?;
        ensure!(info.mode() != Some("sentinel"), "the server is a Redis Sentinel; {SENTINEL_HINT}");
        Ok(info)
    }

    /// Reads INFO again, and adapts the replies of the connection to the free memory. Fails if the server
    /// has replied before and now refuses.
    pub(super) fn refresh(&mut self, connection: &mut RedisConnection) -> anyhow::Result<()> {
        match connection.run(&cmd("INFO"))? {
            Ok(text) => self.text = text,
            Err(error) => ensure!(!self.is_available(), "Redis has rejected INFO: {error}"),
        }

        connection.reply_size = match (self.number("maxmemory"), self.number("used_memory")) {
            (Some(0), _) => ReplySize::FULL,
            (Some(limit), Some(used)) => ReplySize::for_free_memory(limit.saturating_sub(used)),
            _ => ReplySize::UNKNOWN,
        };
        Ok(())
    }

    pub(super) const fn is_available(&self) -> bool {
        !self.text.is_empty()
    }

    /// Returns whether the server has HELLO, which came with client tracking in Redis 6.
    pub(super) fn has_greeting(&self) -> bool {
        !self.greeting.is_empty()
    }

    pub(super) fn is_kvstore(&self) -> bool {
        self.field("kvstore_version").is_some()
    }

    /// Returns `standalone`, `cluster` or `sentinel`.
    pub(super) fn mode(&self) -> Option<&str> {
        self.greeted("mode").or(self.field("redis_mode")).or(self.field("server_mode"))
    }

    pub(super) fn is_replica(&self) -> bool {
        self.greeted("role") == Some("replica")
    }

    /// Names the server if it has its own commands for members that expire.
    pub(super) fn fork_with_member_expiries(&self) -> Option<&'static str> {
        if self.text.lines().any(|line| line.trim() == "# KeyDB") {
            return Some("KeyDB");
        }
        self.greeted("dragonfly_version").or(self.field("dragonfly_version")).map(|_| "Dragonfly")
    }

    /// Returns a warning if the server may have kinds of data that the import does not ask for.
    pub(super) fn version_warning(&self) -> Option<String> {
        let server = self.greeted("server")?;
        let version = self.greeted("version")?;
        let (_, newest) = NEWEST_KNOWN_VERSIONS.iter().find(|(name, _)| *name == server)?;

        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        let is_newer = (numbers.next()?, numbers.next()?) > *newest;
        is_newer.then(|| {
            format!(
                "{server} {} is newer than this kvstore, which does not copy the features that were \
                 added after version {}.{}",
                version.escape_debug(),
                newest.0,
                newest.1
            )
        })
    }

    fn greeted(&self, name: &str) -> Option<&str> {
        self.greeting.get(name).map(String::as_str)
    }

    /// Returns the value of a field of INFO.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns the Keyspace section. Returns `None` for kvstore, whose counts can be outdated.
    pub(super) fn exact_keyspace(&self) -> Option<&str> {
        if self.is_kvstore() {
            return None;
        }
        let (_, keyspace) = self.text.split_once("# Keyspace")?;
        Some(keyspace)
    }

    pub(super) fn databases_with_keys(&self) -> impl Iterator<Item = u64> {
        self.text.lines().filter_map(|line| {
            let (database, _) = line.strip_prefix("db")?.split_once(":keys=")?;
            database.parse().ok()
        })
    }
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
            let info = ServerInfo { greeting: HashMap::new(), text: text.to_owned() };
            assert_eq!(info.fork_with_member_expiries(), name);
        }
    }
}
