//! The proxy for `https://` servers and the hosts that bypass it. All clients follow the same rules,
//! which extend those of curl. Loopback addresses always bypass the proxy, because they would refer
//! to the proxy's own machine.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Proxy;
use url::{Host, Url};

use crate::AddressError;

/// A proxy that tunnels connections with `CONNECT`. It sees the server's name but not the traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpsProxy {
    url: String,
    except: Vec<String>,
}

impl HttpsProxy {
    /// Creates a proxy setting from a URL or `host:port`. `except` lists the hosts that bypass the
    /// proxy, separated by commas or spaces. Each is a domain name (including its subdomains), an
    /// IP address, a network such as `10.0.0.0/8`, or `*`. A name or an address may have a port.
    #[must_use]
    pub fn new(url: &str, except: &str) -> Self {
        let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let except = except
            .split([',', ' ', '\t', '\r', '\n'])
            .filter(|host| !host.is_empty())
            .map(str::to_ascii_lowercase)
            .collect();
        Self { url, except }
    }

    /// Returns whether connections to the server at `url` bypass the proxy.
    pub(crate) fn is_bypassed_for(&self, url: &str) -> bool {
        let Ok(url) = Url::parse(url) else { return false };
        let Some(host) = url.host().map(|host| host.to_owned()) else { return false };

        let port = url.port_or_known_default();
        is_loopback(&host) || self.except.iter().any(|entry| matches_entry(&host, port, entry))
    }

    /// Returns the proxy for `reqwest`, and its address for display, without any password from the
    /// URL.
    pub(crate) fn resolve(&self) -> Result<(Proxy, String), AddressError> {
        let url = Url::parse(&self.url).map_err(|error| AddressError::Proxy(error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(AddressError::Proxy(format!("{}:// is not supported", url.scheme())));
        }

        let port = url.port_or_known_default().map(|port| format!(":{port}")).unwrap_or_default();
        let address = format!("{}{port}", url.host_str().unwrap_or_default());
        let proxy = Proxy::https(url).map_err(|error| AddressError::Proxy(error.to_string()))?;
        Ok((proxy, address))
    }
}

fn is_loopback(host: &Host<String>) -> bool {
    match host {
        Host::Domain(_) => matches_exception(host, "localhost"),
        Host::Ipv4(address) => address.is_loopback() || address.is_unspecified(),
        Host::Ipv6(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
    }
}

/// Returns whether one entry of the list of exceptions covers a server.
fn matches_entry(host: &Host<String>, port: Option<u16>, entry: &str) -> bool {
    let without_scheme = entry.rsplit("://").next().unwrap_or(entry);
    let authority = without_scheme.trim_end_matches('/');

    match split_port(authority) {
        Some((name, digits)) => digits.parse().ok() == port && matches_exception(host, name),
        None => authority == "*" || matches_exception(host, authority),
    }
}

/// Splits `host:port` into its two parts. Returns `None` if there is no port.
fn split_port(authority: &str) -> Option<(&str, &str)> {
    let (name, digits) = authority.rsplit_once(':')?;
    // The last group of an IPv6 address such as `::1` is not a port. Only an address in brackets,
    // such as `[::1]:443`, can have a port.
    let is_bare_ipv6 = name.contains(':') && !name.ends_with(']');
    if is_bare_ipv6 { None } else { Some((name, digits)) }
}

/// Returns whether a host equals an exception, is one of its subdomains, or is in its network.
fn matches_exception(host: &Host<String>, except: &str) -> bool {
    match host {
        Host::Domain(name) => is_in_domain(name, except),
        Host::Ipv4(address) => is_in_network((*address).into(), except),
        Host::Ipv6(address) => is_in_network((*address).into(), except),
    }
}

/// Returns whether `name` is `domain` or one of its subdomains.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let name = name.trim_end_matches('.');
    let domain = domain.trim_matches(['*', '.']);
    name.strip_suffix(domain).is_some_and(|before| before.is_empty() || before.ends_with('.'))
}

/// Returns whether `address` is in `network`, which is a single address or uses CIDR notation.
fn is_in_network(address: IpAddr, network: &str) -> bool {
    let network = network.replace(['[', ']'], "");
    match network.parse::<IpNet>() {
        Ok(network) => network.contains(&address),
        Err(_) => network.parse() == Ok(address),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_follow_the_table_that_all_clients_share() {
        #[derive(serde::Deserialize)]
        struct Case {
            no_proxy: String,
            direct: Vec<String>,
            proxied: Vec<String>,
        }

        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/tests/no_proxy.json");
        let cases: Vec<Case> = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        for Case { no_proxy, direct, proxied } in cases {
            let proxy = HttpsProxy::new("proxy:3128", &no_proxy);
            for host in direct.iter().chain(&proxied) {
                let is_bypassed = proxy.is_bypassed_for(&format!("https://{host}"));
                assert_eq!(is_bypassed, direct.contains(host), "{host} with {no_proxy:?}");
            }
        }
    }

    #[test]
    fn proxy_address_omits_the_password() {
        let shown = |url| HttpsProxy::new(url, "").resolve().map(|(_, address)| address);
        assert_eq!(
            shown("http://ann:secret@proxy.example:3128").as_deref(),
            Ok("proxy.example:3128")
        );
        assert_eq!(shown("proxy.example").as_deref(), Ok("proxy.example:80"));
        assert!(shown("socks5://proxy.example").is_err());
    }
}
