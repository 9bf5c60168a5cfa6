//! Encodes requests in the wire protocols of kvstore, Redis and etcd. Requests are appended to
//! `out`, and `body` is a reusable scratch buffer.

mod etcd;
mod kvstore;
mod parts;
mod redis;

pub(super) use self::parts::ValuePool;
use super::{
    operation::{BatchResponseMode, LoadOperation},
    reader::WireProtocol,
};

/// The protocol and API of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerDialect {
    /// kvstore's REST API. The HTTP baselines implement only its GET request.
    Kvstore,
    /// The Redis protocol (RESP).
    Redis,
    /// etcd's JSON gateway.
    Etcd,
}

impl ServerDialect {
    pub(super) const fn protocol(self) -> WireProtocol {
        match self {
            Self::Kvstore | Self::Etcd => WireProtocol::Http,
            Self::Redis => WireProtocol::Resp,
        }
    }

    /// Returns whether the server supports `operation`.
    pub(super) const fn supports(self, operation: LoadOperation) -> bool {
        !matches!((self, operation), (Self::Redis, LoadOperation::Page { .. }))
    }

    pub(super) fn get(self, key: u64, body: &mut Vec<u8>, out: &mut Vec<u8>) {
        match self {
            Self::Kvstore => kvstore::get(key, out),
            Self::Redis => redis::get(key, out),
            Self::Etcd => etcd::get(key, body, out),
        }
    }

    pub(super) fn put(self, key: u64, value: &[u8], body: &mut Vec<u8>, out: &mut Vec<u8>) {
        match self {
            Self::Kvstore => kvstore::put(key, value, body, out),
            Self::Redis => redis::put(key, value, out),
            Self::Etcd => etcd::put(key, value, body, out),
        }
    }

    pub(super) fn page(self, key: u64, entries: usize, body: &mut Vec<u8>, out: &mut Vec<u8>) {
        match self {
            Self::Kvstore => kvstore::page(key, entries, out),
            Self::Etcd => etcd::page(key, entries, body, out),
            // Unreachable, because `supports` returns `false` for page requests to Redis.
            Self::Redis => {}
        }
    }

    pub(super) fn batch(
        self,
        keys: &[u64],
        values: &ValuePool,
        response: BatchResponseMode,
        body: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) {
        body.clear();
        match self {
            Self::Kvstore => kvstore::batch(keys, values, response, body, out),
            Self::Redis => redis::batch(keys, values, out),
            Self::Etcd => etcd::batch(keys, values, body, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::SmallRng};

    use super::{
        parts::{push_key, push_number},
        *,
    };

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    /// Checks the headers of a request, and parses its body.
    fn body(request: &str) -> serde_json::Value {
        let (headers, body) = request.split_once("\r\n\r\n").unwrap();
        assert!(
            headers.contains(&format!("Content-Length: {}", body.len()))
                && headers.contains("Host: "),
            "{headers}"
        );
        serde_json::from_str(body).unwrap()
    }

    fn values() -> ValuePool {
        let mut random = SmallRng::seed_from_u64(1);
        let mut values = ValuePool::new(1_000, 7, &mut random);
        values.choose(&mut random);
        values
    }

    #[test]
    fn keys_and_numbers_match_standard_formatting() {
        for number in [0, 7, 10, 4_711, 999_999_999_999] {
            assert_eq!(text(|out| push_key(number, out)), crate::workload::key(number));
            assert_eq!(text(|out| push_number(number as usize, out)), number.to_string());
        }
    }

    #[test]
    fn all_values_have_the_configured_length() {
        let values = values();
        assert!((0..1_000).all(|number| values.nth(number).len() == 7));
        assert_ne!(values.nth(0), values.nth(1));
    }

    #[test]
    fn kvstore_requests_use_paths_and_json() {
        assert!(
            text(|out| ServerDialect::Kvstore.get(7, &mut Vec::new(), out))
                .starts_with("GET /kv-store/v1/kv/key:000000000007/ HTTP/1.1\r\n")
        );
        let page = text(|out| ServerDialect::Kvstore.page(7, 100, &mut Vec::new(), out));
        assert!(
            page.starts_with("GET /kv-store/v1/kv/?start=key:000000000007&limit=100 HTTP/1.1\r\n"),
            "{page}"
        );
        assert_eq!(
            body(&text(|out| ServerDialect::Kvstore.put(7, b"abc", &mut Vec::new(), out)))["value"],
            "abc"
        );
        let batch = text(|out| {
            ServerDialect::Kvstore.batch(
                &[1, 2],
                &values(),
                BatchResponseMode::Minimal,
                &mut Vec::new(),
                out,
            )
        });
        assert!(batch.contains("Prefer: return=minimal\r\n"), "{batch}");
        assert_eq!(body(&batch)["items"][1]["key"], "key:000000000002");
        assert_eq!(body(&batch)["items"][1]["value"].as_str().unwrap().as_bytes(), values().nth(1));
    }

    #[test]
    fn etcd_requests_use_base64() {
        let get = text(|out| ServerDialect::Etcd.get(7, &mut Vec::new(), out));
        assert!(get.starts_with("POST /v3/kv/range HTTP/1.1\r\n"), "{get}");
        assert_eq!(body(&get)["key"], "a2V5OjAwMDAwMDAwMDAwNw==");
        assert_eq!(
            body(&text(|out| ServerDialect::Etcd.put(7, b"abc", &mut Vec::new(), out)))["value"],
            "YWJj"
        );
        let page = text(|out| ServerDialect::Etcd.page(7, 100, &mut Vec::new(), out));
        assert_eq!(
            (&body(&page)["limit"], &body(&page)["range_end"]),
            (&100.into(), &"AA==".into())
        );
        let batch = text(|out| {
            ServerDialect::Etcd.batch(
                &[1, 7],
                &values(),
                BatchResponseMode::Entries,
                &mut Vec::new(),
                out,
            )
        });
        assert_eq!(body(&batch)["success"][1]["request_put"]["key"], "a2V5OjAwMDAwMDAwMDAwNw==");
    }

    #[test]
    fn redis_requests_use_resp() {
        assert_eq!(
            text(|out| ServerDialect::Redis.get(7, &mut Vec::new(), out)),
            "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000007\r\n"
        );
        let put = text(|out| ServerDialect::Redis.put(7, b"abc", &mut Vec::new(), out));
        assert_eq!(put, "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$3\r\nabc\r\n");
        let batch = text(|out| {
            ServerDialect::Redis.batch(
                &[1, 2],
                &values(),
                BatchResponseMode::Entries,
                &mut Vec::new(),
                out,
            )
        });
        assert!(
            batch.starts_with("*5\r\n$4\r\nMSET\r\n$16\r\nkey:000000000001\r\n$7\r\n"),
            "{batch}"
        );
    }
}
