//! The proxy for `https://` servers and the hosts that bypass it. The rules match curl's, except
//! that loopback addresses always bypass the proxy, because they would refer to the proxy's own
//! machine.

use std::net::IpAddr;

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
    /// IP address, a network such as `10.0.0.0/8`, or `*`.
    #[must_use]
    pub fn new(url: &str, except: &str) -> Self {
        let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        Self {
            url,
            except: except
                .split([',', ' '])
                .filter(|host| !host.is_empty())
                .map(str::to_ascii_lowercase)
                .collect(),
        }
    }

    /// Returns whether connections to `host` bypass the proxy.
    pub(crate) fn is_bypassed_for(&self, host: Option<Host<String>>) -> bool {
        host.is_some_and(|host| {
            is_loopback(&host)
                || self
                    .except
                    .iter()
                    .any(|except| except == "*" || matches_exception(&host, except))
        })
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
        Ok((Proxy::https(url).map_err(|error| AddressError::Proxy(error.to_string()))?, address))
    }
}

fn is_loopback(host: &Host<String>) -> bool {
    match host {
        Host::Domain(_) => matches_exception(host, "localhost"),
        Host::Ipv4(address) => address.is_loopback() || address.is_unspecified(),
        Host::Ipv6(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
    }
}

/// Returns whether a host equals an exception, is one of its subdomains, or is in its network.
fn matches_exception(host: &Host<String>, except: &str) -> bool {
    let address: IpAddr = match host {
        Host::Domain(name) => {
            let (name, except) = (name.trim_end_matches('.'), except.trim_matches('.'));
            return name
                .strip_suffix(except)
                .is_some_and(|before| before.is_empty() || before.ends_with('.'));
        }
        Host::Ipv4(address) => (*address).into(),
        Host::Ipv6(address) => (*address).into(),
    };
    let (network, bits) =
        except.split_once('/').map_or((except, None), |(network, bits)| (network, Some(bits)));
    let Ok(network) = network.trim_matches(['[', ']']).parse::<IpAddr>() else { return false };
    let ((address, width), (network, network_width)) =
        (address_bits(address), address_bits(network));
    let bits = bits.map_or(Some(width), |bits| bits.parse().ok().filter(|bits| *bits <= width));
    width == network_width
        && bits.is_some_and(|bits| (address ^ network).checked_shr(width - bits).unwrap_or(0) == 0)
}

/// Returns an IP address as an integer, and its width in bits.
fn address_bits(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_bypassed_for(except: &str, host: &str) -> bool {
        HttpsProxy::new("proxy:3128", except)
            .is_bypassed_for(Some(Host::parse(host).expect("a host")))
    }

    #[test]
    fn exceptions_match_domains_subdomains_addresses_and_networks() {
        for (except, host) in [
            ("*", "any.example"),
            ("example.org", "example.org"),
            ("other, Example.org", "kv.example.org"),
            (".example.org other", "kv.example.org"),
            ("10.0.0.1", "10.0.0.1"),
            ("", "localhost"),
            ("", "kv.localhost."),
            ("", "127.8.0.1"),
            ("", "[::ffff:127.0.0.1]"),
            ("10.0.0.0/8", "10.1.2.3"),
            ("0.0.0.0/0", "10.1.2.3"),
            ("", "[::1]"),
            ("fd00::/8", "[fd12::1]"),
        ] {
            assert!(is_bypassed_for(except, host), "{except:?} should match {host}");
        }
        for (except, host) in [
            ("", "localhost.example"),
            ("example.org", "notexample.org"),
            ("kv.example.org", "example.org"),
            ("10.0.0.0/8", "11.1.2.3"),
            ("10.0.0.0/99", "10.1.2.3"),
            ("127.0.0.1", "notlocalhost"),
            ("::/0", "10.1.2.3"),
        ] {
            assert!(!is_bypassed_for(except, host), "{except:?} should not match {host}");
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
