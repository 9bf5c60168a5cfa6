//! Expresses the same key-value workloads for kvstore's REST API, Redis and etcd's JSON gateway.

use anyhow::Result;

use super::{replies::WireProtocol, spec::LoadSpec};

/// The base path of the REST API.
pub(crate) const BASE: &str = "/kv-store/v1";
/// etcd's default `--max-txn-ops`.
const ETCD_BATCH_MAX: u64 = 128;
const BATCH_CONNECTIONS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Rest,
    Redis,
    Etcd,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyWorkload {
    Get,
    Put,
    /// A put with an idempotency key, as the clients send it. The peers get a plain write.
    IdempotentPut,
    /// Writes batches of this many items, which cover all keys before they repeat one.
    Batch(u64),
    /// Reads a range of 100 entries. Redis has no ranges, so it reads 100 keys by name.
    List,
}

impl Dialect {
    pub(crate) fn load(
        self,
        workload: KeyWorkload,
        keys: u64,
        value_bytes: u64,
    ) -> Result<LoadSpec> {
        let protocol = if self == Self::Redis { WireProtocol::Redis } else { WireProtocol::Http };
        let value = self.value(value_bytes);
        let template = match workload {
            KeyWorkload::Get => self.get(&self.key("any", keys)),
            KeyWorkload::IdempotentPut if self == Self::Rest => {
                let put = self.put(&self.key("any", keys), &value);
                format!("{put} Idempotency-Key: <text:12><now>")
            }
            KeyWorkload::Put | KeyWorkload::IdempotentPut => {
                self.put(&self.key("any", keys), &value)
            }
            KeyWorkload::List => self.list(&self.key("any", keys - 100)),
            KeyWorkload::Batch(items) => {
                let items = if self == Self::Etcd { items.min(ETCD_BATCH_MAX) } else { items };
                let batch = self.batch(&self.key("each", keys), &value, items.try_into()?);
                let load = LoadSpec::new(protocol, &[batch])?;
                return Ok(load.connections(BATCH_CONNECTIONS).weight(items as f64));
            }
        };
        LoadSpec::new(protocol, &[template])
    }

    /// Returns the templates of a read and a write of one key.
    pub(crate) fn small_requests(self, key: &str) -> [String; 2] {
        [self.get(key), self.put(key, &self.value(100))]
    }

    /// Returns a key of 16 bytes. etcd expects base64, and letters and digits are valid base64, so
    /// its keys and values need no encoding step.
    fn key(self, placeholder: &str, keys: u64) -> String {
        match self {
            Self::Etcd => format!("<{placeholder}:{keys}:20>AA=="),
            Self::Rest | Self::Redis => format!("key:<{placeholder}:{keys}:12>"),
        }
    }

    fn value(self, bytes: u64) -> String {
        match (self, bytes % 3) {
            (Self::Etcd, 0) => format!("<text:{}>", bytes / 3 * 4),
            (Self::Etcd, 1) => format!("<text:{}>AA==", bytes / 3 * 4),
            (Self::Etcd, _) => format!("<text:{}>AAA=", bytes / 3 * 4),
            _ => format!("<text:{bytes}>"),
        }
    }

    fn get(self, key: &str) -> String {
        match self {
            Self::Rest => format!("GET {BASE}/kv/{key}/"),
            Self::Redis => format!("GET {key}"),
            Self::Etcd => format!(r#"POST /v3/kv/range {{"key":"{key}"}}"#),
        }
    }

    fn put(self, key: &str, value: &str) -> String {
        match self {
            Self::Rest => format!(r#"PUT {BASE}/kv/{key}/ {{"value":"{value}"}}"#),
            Self::Redis => format!("SET {key} {value}"),
            Self::Etcd => format!(r#"POST /v3/kv/put {{"key":"{key}","value":"{value}"}}"#),
        }
    }

    fn list(self, key: &str) -> String {
        match self {
            Self::Rest => format!("GET {BASE}/kv/?start={key}&limit=100"),
            Self::Redis => format!("MGET{}", format!(" {key}").repeat(100)),
            Self::Etcd => {
                format!(r#"POST /v3/kv/range {{"key":"{key}","range_end":"AA==","limit":100}}"#)
            }
        }
    }

    fn batch(self, key: &str, value: &str, items: usize) -> String {
        let item = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        match self {
            Self::Rest => {
                let items = vec![item; items].join(",");
                format!(r#"POST {BASE}/kv/batch/ {{"items":[{items}]}} Prefer: return=minimal"#)
            }
            Self::Redis => format!("MSET{}", format!(" {key} {value}").repeat(items)),
            Self::Etcd => {
                let puts = vec![format!(r#"{{"request_put":{item}}}"#); items].join(",");
                format!(r#"POST /v3/kv/txn {{"success":[{puts}]}}"#)
            }
        }
    }
}
