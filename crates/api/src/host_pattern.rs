//! Parses and matches patterns for allowed hosts and origins, in the format
//! `[SCHEME://][*.]HOST[:PORT|:*]`.
//!
//! The parser tolerates a trailing path, surrounding quotes, and an explicit default port. An
//! invalid entry is logged and skipped, so it never prevents the server from starting.

use std::net::Ipv6Addr;

/// One entry of `allowed_hosts` or `cors_origins`.
#[derive(Debug, Clone)]
pub(crate) struct HostPattern {
    scheme: Option<String>,
    /// A leading `*.` matches exactly one label.
    host: String,
    /// A port number or `*`.
    port: Option<String>,
}

impl HostPattern {
    /// Parses all patterns in a setting. `*` is skipped because [`has_wildcard`] handles it.
    pub(crate) fn parse_all(setting: &str, entries: &[String]) -> Vec<Self> {
        let patterns = entries
            .iter()
            .filter(|entry| entry.trim() != "*")
            .flat_map(|entry| entry.split_whitespace());

        let mut parsed = Vec::new();
        for entry in patterns {
            match Self::parse(entry) {
                Some(pattern) => parsed.push(pattern),
                None => tracing::warn!(
                    setting,
                    entry,
                    "ignoring an invalid host pattern; use an ASCII pattern such as \
                     app.example.com, https://*.example.com or localhost:5173"
                ),
            }
        }

        parsed
    }

    /// Parses one pattern. Returns `None` if the pattern could never match.
    pub(crate) fn parse(entry: &str) -> Option<Self> {
        let entry = entry.trim_matches(['"', '\'']).to_ascii_lowercase();
        let (scheme, rest) = match entry.split_once("://") {
            Some((scheme, rest)) => (Some(scheme), rest),
            None => (None, entry.as_str()),
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));

        // The colons of an IPv6 address without brackets do not introduce a port.
        let (host, port) = if authority.parse::<Ipv6Addr>().is_ok() {
            (authority, None)
        } else {
            split_port(authority)?
        };
        let host = normalize_host(host)?;

        // An entry such as `10.0.0.0/8` is a subnet, and must not be read as a host with a path.
        let is_subnet = scheme.is_none() && path.parse::<u8>().is_ok();
        if is_subnet {
            return None;
        }
        if let Some(scheme) = scheme
            && !is_scheme(scheme)
        {
            return None;
        }
        if let Some(port) = port
            && !is_port_pattern(port)
        {
            return None;
        }

        Some(Self { scheme: scheme.map(str::to_owned), host, port: port.map(str::to_owned) })
    }

    /// Returns whether a `Host` header matches. A pattern without a port matches any port. A
    /// pattern with port 80 or 443 also matches a header without a port.
    pub(crate) fn matches_host(&self, name: &str, port: Option<&str>) -> bool {
        let port_matches = match self.port.as_deref() {
            None | Some("*") => true,
            Some(expected @ ("80" | "443")) => port.is_none_or(|port| port == expected),
            Some(expected) => port == Some(expected),
        };
        port_matches && self.matches_name(name)
    }

    /// Returns whether an `Origin` header matches. A pattern without a scheme matches `http`
    /// and `https`, and a pattern without a port matches only the default port.
    pub(crate) fn matches_origin(&self, origin: &str) -> bool {
        let Some((scheme, authority)) = origin.split_once("://") else { return false };
        let Some((name, port)) = split_port(authority) else { return false };
        let default_port = match scheme {
            "http" => Some("80"),
            "https" => Some("443"),
            _ => None,
        };

        let scheme_matches = match &self.scheme {
            Some(expected) => expected == scheme,
            None => matches!(scheme, "http" | "https"),
        };
        let expected_port = self.port.as_deref().or(default_port);
        let actual_port = port.or(default_port);
        let port_matches = expected_port == Some("*") || expected_port == actual_port;

        scheme_matches && port_matches && self.matches_name(name)
    }

    fn matches_name(&self, name: &str) -> bool {
        let Some(wildcard_domain) = self.host.strip_prefix("*.") else {
            return name.eq_ignore_ascii_case(&self.host);
        };

        let Some((first_label, domain)) = name.split_once('.') else { return false };
        is_host_name(first_label) && domain.eq_ignore_ascii_case(wildcard_domain)
    }
}

/// Returns whether the setting contains `*`, which allows everything.
pub(crate) fn has_wildcard(entries: &[String]) -> bool {
    entries.iter().any(|entry| entry.trim() == "*")
}

/// Splits `HOST[:PORT]` into its host and port. Returns `None` if it is malformed.
pub(crate) fn split_port(authority: &str) -> Option<(&str, Option<&str>)> {
    let host_len = if authority.starts_with('[') {
        // The brackets of an IPv6 address are part of the host.
        authority.find(']')? + 1
    } else {
        authority.find(':').unwrap_or(authority.len())
    };

    match authority.split_at_checked(host_len)? {
        ("", _) => None,
        (name, "") => Some((name, None)),
        (name, port) => Some((name, Some(port.strip_prefix(':')?))),
    }
}

/// Returns a pattern's host with any IPv6 address in brackets, or `None` if the host is invalid.
fn normalize_host(host: &str) -> Option<String> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        let has_brackets = host.starts_with('[');
        return Some(if has_brackets { host.to_owned() } else { format!("[{address}]") });
    }

    let name = host.strip_prefix("*.").unwrap_or(host);
    is_host_name(name).then(|| host.to_owned())
}

/// Accepts schemes such as `https`, `chrome-extension` and `web+app`.
fn is_scheme(scheme: &str) -> bool {
    scheme.split('+').all(is_host_name)
}

fn is_port_pattern(port: &str) -> bool {
    port == "*" || port.parse::<u16>().is_ok()
}

fn is_host_name(name: &str) -> bool {
    name.strip_suffix('.').unwrap_or(name).split('.').all(is_label)
}

fn is_label(label: &str) -> bool {
    !label.is_empty()
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_patterns_accept_common_spellings() {
        for (entry, matching, others) in [
            (
                "https://*.a.example",
                "https://pr-1.a.example",
                "https://a.example https://x.y.a.example http://x.a.example https://xa.example",
            ),
            (
                "*.a.example",
                "https://x.a.example http://x.a.example",
                "https://x.a.example.org https://x.a.example:8443 https://.a.example",
            ),
            (
                "localhost:5173",
                "http://localhost:5173 https://localhost:5173",
                "http://localhost http://localhost:51730 app://localhost:5173",
            ),
            (
                "http://localhost:*",
                "http://localhost:3000 http://localhost",
                "https://localhost:3000 http://localhost.example:3000",
            ),
            ("\"HTTPS://A.example:443/app/\"", "https://a.example", "http://a.example:443 null"),
            ("capacitor://localhost", "capacitor://localhost", "http://localhost"),
            ("[::1]:3000", "http://[::1]:3000", "http://[::1]"),
        ] {
            let pattern = HostPattern::parse(entry).expect(entry);
            matching.split(' ').for_each(|origin| {
                assert!(pattern.matches_origin(origin), "{entry} must match {origin}")
            });
            others.split(' ').for_each(|origin| {
                assert!(!pattern.matches_origin(origin), "{entry} must not match {origin}")
            });
        }
    }

    #[test]
    fn host_patterns_accept_common_spellings() {
        for (entry, name, port, expected) in [
            ("https://kv.example/", "kv.example", Some("8000"), true),
            ("kv.example:443", "kv.example", None, true),
            ("kv.example:443", "kv.example", Some("80"), false),
            ("*.kv.example", "N1.kv.example", None, true),
            ("*.kv.example", "kv.example", None, false),
            ("fd00::1", "[fd00::1]", Some("8000"), true),
        ] {
            assert_eq!(
                HostPattern::parse(entry).expect(entry).matches_host(name, port),
                expected,
                "{entry}: {name} {port:?}"
            );
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for entry in [
            "https://*",
            "*.",
            "app-*.example",
            ".example",
            "bücher.example",
            "a:x",
            "a:99999",
            "a;b",
            "10.0.0.0/8",
            "http:/a",
        ] {
            assert!(HostPattern::parse(entry).is_none(), "{entry}");
        }
    }
}
