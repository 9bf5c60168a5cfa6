//! Validates the `Host` header to prevent DNS rebinding attacks.
//!
//! In such an attack, the browser sends the attacker's host name, so the server rejects unknown
//! names with 421. If the server requires a token, it accepts any host name because the attacker's
//! page does not have the token.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::{HeaderMap, Uri, Version, header};

use crate::{
    host_pattern::{HostPattern, has_wildcard, split_port},
    options::ApiOptions,
    problem::{ApiProblem, ProblemKind},
};

/// The hosts that this server accepts requests for.
#[derive(Debug)]
pub(crate) struct AllowedHosts {
    patterns: Vec<HostPattern>,
    /// Whether the server listens on all interfaces. If so, any IP address is accepted, which is
    /// safe because DNS rebinding requires a host name.
    any_address: bool,
    /// Whether every host name is accepted, because a token is required or `*` is allowed.
    any_name: bool,
}

impl AllowedHosts {
    pub(crate) fn new(options: &ApiOptions, needs_token: bool) -> Self {
        let listen = options.listen.ip();
        let listen_host = if listen.is_ipv6() { format!("[{listen}]") } else { listen.to_string() };
        let node_url = options.node_url.parse::<Uri>().ok();
        let node_host = node_url.as_ref().and_then(Uri::host);

        let mut patterns = HostPattern::parse_all("allowed_hosts", &options.allowed_hosts);
        patterns.extend(HostPattern::parse(&listen_host));
        patterns.extend(node_host.and_then(HostPattern::parse));

        Self {
            patterns,
            any_address: listen.is_unspecified(),
            any_name: needs_token || has_wildcard(&options.allowed_hosts),
        }
    }

    /// Checks the `Host` header and the authority in the request target.
    ///
    /// # Errors
    /// Returns 400 if the `Host` header is duplicated or is missing from an HTTP/1.1 request, and
    /// 421 if the host is not allowed.
    pub(crate) fn check(
        &self,
        version: Version,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<(), ApiProblem> {
        let mut hosts = headers.get_all(header::HOST).into_iter();
        let host = hosts.next();
        if hosts.next().is_some() {
            return Err(ApiProblem::new(
                ProblemKind::BadRequest,
                "The request has two Host headers.",
            )
            .close());
        }

        if host.is_none() && version >= Version::HTTP_11 {
            return Err(ApiProblem::new(
                ProblemKind::BadRequest,
                "The request has no Host header.",
            )
            .close());
        }

        if let Some(host) = host {
            // A header that is not ASCII is treated as an empty host, which is never allowed.
            self.check_one(host.to_str().unwrap_or_default())?;
        }

        match uri.authority() {
            Some(authority) => self.check_one(authority.as_str()),
            None => Ok(()),
        }
    }

    fn check_one(&self, host: &str) -> Result<(), ApiProblem> {
        if self.allows(host) {
            return Ok(());
        }

        let detail = "The host in the Host header is not allowed. To allow it, add it to \
            KVSTORE_ALLOWED_HOSTS.";
        Err(ApiProblem::new(ProblemKind::WrongHost, detail).close())
    }

    /// Returns whether `host`, which may include a port, is allowed.
    pub(crate) fn allows(&self, host: &str) -> bool {
        let Some((name, port)) = split_port(host) else { return false };
        let is_port_valid = port.is_none_or(|port| port.bytes().all(|byte| byte.is_ascii_digit()));
        if !is_port_valid {
            return false;
        }

        if self.any_name {
            return true;
        }

        let is_allowed_address =
            parse_ip_address(name).is_some_and(|address| address.is_loopback() || self.any_address);
        if is_allowed_address || name.eq_ignore_ascii_case("localhost") {
            return true;
        }

        self.patterns.iter().any(|pattern| pattern.matches_host(name, port))
    }
}

/// Parses an IPv4 address, or an IPv6 address in brackets.
fn parse_ip_address(name: &str) -> Option<IpAddr> {
    if let Some(after_bracket) = name.strip_prefix('[') {
        return after_bracket.strip_suffix(']')?.parse::<Ipv6Addr>().ok().map(IpAddr::V6);
    }

    let may_be_ipv4 = name.starts_with(|first: char| first.is_ascii_digit());
    if may_be_ipv4 { name.parse::<Ipv4Addr>().ok().map(IpAddr::V4) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_hosts_are_rejected() {
        let hosts = AllowedHosts::new(
            &ApiOptions {
                allowed_hosts: vec!["kv.example".into(), "other.example:81".into()],
                listen: ([10, 0, 0, 1], 8000).into(),
                ..ApiOptions::default()
            },
            false,
        );
        for host in [
            "localhost",
            "LOCALHOST:1",
            "127.0.0.1:8000",
            "127.9.9.9",
            "[::1]:80",
            "10.0.0.1",
            "KV.example:9",
            "other.example:81",
        ] {
            assert!(hosts.allows(host), "{host} should be allowed");
        }
        for host in [
            "",
            "evil.example",
            "127.0.0.1.evil.example",
            "localhost.evil",
            "10.0.0.2",
            "other.example:82",
            "[::1",
            "localhost:x",
            "a@localhost",
        ] {
            assert!(!hosts.allows(host), "{host} should be rejected");
        }
        for (allowed_hosts, needs_token) in [(vec!["*".into()], false), (Vec::new(), true)] {
            let hosts = AllowedHosts::new(
                &ApiOptions { allowed_hosts, ..ApiOptions::default() },
                needs_token,
            );
            assert!(hosts.allows("any.example:1") && !hosts.allows("a b:x"));
        }
    }
}
