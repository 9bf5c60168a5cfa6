//! Parses a server's base URL and builds the URL of each resource. All request paths are defined
//! here.

use kvstore_types::Key;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::Url;

/// Encodes everything except the unreserved characters of RFC 3986, including slashes, so that
/// proxies have nothing to rewrite.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The server URL or another connection setting is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The URL has no scheme.
    #[error("the server URL {0:?} has no scheme; write it as http://{0}")]
    NoScheme(String),
    /// The URL has an unsupported scheme.
    #[error(
        "the server URL {url:?} has the scheme {scheme:?}; only http:// and https:// are \
         supported"
    )]
    Scheme {
        /// The rejected URL, without its credentials.
        url: String,
        /// The unsupported scheme.
        scheme: String,
    },
    /// The URL cannot be parsed, or it contains credentials, a query or a fragment.
    #[error("the server URL {url:?} is invalid: {reason}; write it as http://host:port")]
    Malformed {
        /// The rejected URL, without its credentials.
        url: String,
        /// Why the URL is invalid.
        reason: String,
    },
    /// The trusted certificates cannot be loaded.
    #[error("{0}")]
    Authorities(String),
    /// The proxy setting is invalid.
    #[error("the HTTPS proxy is invalid: {0}; write its URL as http://host:port")]
    Proxy(String),
    /// The token cannot be sent in an HTTP header.
    #[error(
        "the token contains characters that cannot be sent in a header; use only visible ASCII \
         characters"
    )]
    Token,
}

/// The base URL of a server, without a trailing slash.
#[derive(Debug, Clone)]
pub(crate) struct ServerAddress(String);

impl ServerAddress {
    pub(crate) fn parse(text: &str) -> Result<Self, AddressError> {
        let text = text.trim();
        // An error must not show the password, even if the URL cannot be parsed.
        let shown = match text.rsplit_once('@') {
            Some((_credentials, host)) => format!("(hidden)@{host}"),
            None => text.to_owned(),
        };
        if !text.contains("://") {
            return Err(AddressError::NoScheme(shown));
        }

        let malformed =
            |reason: &str| AddressError::Malformed { url: shown.clone(), reason: reason.into() };
        let url = Url::parse(text).map_err(|error| malformed(&error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(AddressError::Scheme { url: shown, scheme: url.scheme().into() });
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(malformed("it contains a user name or password"));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(malformed("it has a query or a fragment"));
        }

        let base = url.as_str().trim_end_matches('/');
        // Also accept the URL that the server prints at startup, which ends with the base path.
        Ok(Self(base.strip_suffix("/kv-store/v1").unwrap_or(base).into()))
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.0.starts_with("https:")
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn key(&self, key: &Key, query: &[(&str, String)]) -> String {
        self.key_url("kv", key, query)
    }

    pub(crate) fn elements(&self, key: &Key, query: &[(&str, String)]) -> String {
        self.key_url("elements", key, query)
    }

    /// Returns the URL of a key under `resource`. If clients or proxies might normalize the key as
    /// a path, it is sent in the query instead.
    fn key_url(&self, resource: &str, key: &Key, query: &[(&str, String)]) -> String {
        let encoded = utf8_percent_encode(key.as_str(), ENCODED);
        if is_unsafe_in_path(key.as_str()) {
            let mut url = format!("{}/kv-store/v1/{resource}/?key={encoded}", self.0);
            push_query(&mut url, '&', query);
            return url;
        }

        let mut url = format!("{}/kv-store/v1/{resource}/{encoded}/", self.0);
        push_query(&mut url, '?', query);
        url
    }

    pub(crate) fn range(&self, query: &[(&str, String)]) -> String {
        let mut url = self.api_url("kv");
        push_query(&mut url, '?', query);
        url
    }

    pub(crate) fn export(&self, query: &[(&str, String)]) -> String {
        let mut url = self.api_url("export");
        push_query(&mut url, '?', query);
        url
    }

    pub(crate) fn changes(&self, query: &[(&str, String)]) -> String {
        let mut url = self.api_url("changes");
        push_query(&mut url, '?', query);
        url
    }

    pub(crate) fn usage(&self, query: &[(&str, String)]) -> String {
        let mut url = self.api_url("usage");
        push_query(&mut url, '?', query);
        url
    }

    pub(crate) fn slow_log(&self) -> String {
        self.api_url("slowlog")
    }

    pub(crate) fn calls(&self) -> String {
        self.api_url("calls")
    }

    pub(crate) fn batch(&self) -> String {
        self.api_url("kv/batch")
    }

    pub(crate) fn read(&self) -> String {
        self.api_url("read")
    }

    pub(crate) fn redis(&self) -> String {
        self.api_url("redis")
    }

    pub(crate) fn backup(&self, rate_mb: Option<u32>) -> String {
        let rate = rate_mb.map(|rate| format!("?rate_mb={rate}")).unwrap_or_default();
        format!("{}/kv-store/v1/backup/{rate}", self.0)
    }

    pub(crate) fn compaction(&self) -> String {
        self.api_url("compaction")
    }

    pub(crate) fn archive_snapshot(&self) -> String {
        self.api_url("archive/snapshot")
    }

    pub(crate) fn restore(&self) -> String {
        self.api_url("restore")
    }

    pub(crate) fn ready(&self) -> String {
        format!("{}/readyz", self.0)
    }

    /// Returns the URL of one cluster member, or of all members if `id` is empty.
    pub(crate) fn members(&self, id: &str) -> String {
        self.resource_url("cluster/members", id)
    }

    /// Returns the URL of the cluster's leader resource.
    pub(crate) fn leader(&self) -> String {
        self.api_url("cluster/leader")
    }

    /// Returns the URL of one token, or of all tokens if `name` is empty.
    pub(crate) fn tokens(&self, name: &str) -> String {
        self.resource_url("tokens", name)
    }

    /// Returns the URL of the caller's own permissions.
    pub(crate) fn access(&self) -> String {
        self.api_url("access")
    }

    /// Returns the URL at which a cluster node upgrades a connection to the peer protocol.
    pub(crate) fn link(&self) -> String {
        self.api_url("cluster/link")
    }

    pub(crate) fn health(&self) -> String {
        self.api_url("health")
    }

    fn api_url(&self, path: &str) -> String {
        format!("{}/kv-store/v1/{path}/", self.0)
    }

    /// Returns the URL of one item of a collection, or of the collection if `id` is empty.
    fn resource_url(&self, collection: &str, id: &str) -> String {
        let id = utf8_percent_encode(id, ENCODED);
        let mut url = format!("{}/kv-store/v1/{collection}/{id}", self.0);
        if !url.ends_with('/') {
            url.push('/');
        }
        url
    }
}

/// Decodes a key from the `KV-Key` header.
pub(crate) fn decode_key(header: &str) -> Option<String> {
    percent_encoding::percent_decode_str(header).decode_utf8().ok().map(Into::into)
}

/// Returns whether URL normalization could change the key, as it changes `a/../b` to `b`.
fn is_unsafe_in_path(key: &str) -> bool {
    key.split('/').any(|segment| matches!(segment, "" | "." | ".."))
}

/// Appends query parameters. `first_separator` is `?`, or `&` if the URL already has a query.
fn push_query(url: &mut String, first_separator: char, query: &[(&str, String)]) {
    let mut separator = first_separator;
    for (name, value) in query {
        url.push(separator);
        url.push_str(name);
        url.push('=');
        url.extend(utf8_percent_encode(value, ENCODED));
        separator = '&';
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url_of(text: &str) -> String {
        ServerAddress::parse("http://h:1")
            .expect("an address")
            .key(&Key::new(text).expect("a key"), &[])
    }

    #[test]
    fn key_is_sent_in_the_path_unless_it_could_be_normalized() {
        assert_eq!(url_of("user:1"), "http://h:1/kv-store/v1/kv/user%3A1/");
        assert_eq!(url_of("a/b é%"), "http://h:1/kv-store/v1/kv/a%2Fb%20%C3%A9%25/");
        assert_eq!(url_of("batch"), "http://h:1/kv-store/v1/kv/batch/");
        for key in [".", "..", "/", "a/", "/a", "a//b", "a/./b", "../b"] {
            let url = url_of(key);
            assert!(
                url.starts_with("http://h:1/kv-store/v1/kv/?key="),
                "key {key:?} went into the path: {url}"
            );
        }
    }

    #[test]
    fn address_must_be_a_plain_http_or_https_url() {
        assert_eq!(ServerAddress::parse("http://h:1/").expect("an address").as_str(), "http://h:1");
        assert_eq!(
            ServerAddress::parse("http://h:1/kv-store/v1/").expect("an address").as_str(),
            "http://h:1"
        );
        assert_eq!(
            ServerAddress::parse("localhost:8000").expect_err("no scheme"),
            AddressError::NoScheme("localhost:8000".into())
        );
        assert!(ServerAddress::parse("https://h/db").expect("an address").is_encrypted());
        assert!(matches!(ServerAddress::parse("ftp://h"), Err(AddressError::Scheme { .. })));
        for text in ["http://", "http://u:p@h", "http://h?x=1", "http://h:99999"] {
            assert!(
                matches!(ServerAddress::parse(text), Err(AddressError::Malformed { .. })),
                "{text} was accepted"
            );
        }
    }
}
