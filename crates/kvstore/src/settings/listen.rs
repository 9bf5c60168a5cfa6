//! Parses and interprets the addresses of the HTTP and Redis listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The value of `--redis-listen`, in the form in which it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) enum RedisListen {
    /// A bare port, which uses the host of `--listen`.
    Port(u16),
    /// `:PORT`, which means 127.0.0.1 here but all interfaces in many other programs.
    ImplicitLoopback(u16),
    Address(SocketAddr),
}

impl RedisListen {
    /// Returns the address to bind if the HTTP listener is at `http`.
    pub(super) fn address(self, mut http: SocketAddr) -> SocketAddr {
        match self {
            Self::Port(port) => {
                http.set_port(port);
                http
            }
            Self::ImplicitLoopback(port) => (Ipv4Addr::LOCALHOST, port).into(),
            Self::Address(address) => address,
        }
    }
}

impl From<RedisListen> for String {
    fn from(listen: RedisListen) -> Self {
        match listen {
            RedisListen::Port(port) => port.to_string(),
            RedisListen::ImplicitLoopback(port) => format!(":{port}"),
            RedisListen::Address(address) => address.to_string(),
        }
    }
}

impl TryFrom<String> for RedisListen {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        parse_redis_listen(&text)
    }
}

pub(super) fn parse_listen(text: &str) -> Result<SocketAddr, &'static str> {
    parse_address(text).ok_or(
        "expected an IP address and a port, such as 127.0.0.1:8000 or [::]:8000; to change only \
         the port, use --port",
    )
}

pub(super) fn parse_redis_listen(text: &str) -> Result<RedisListen, &'static str> {
    if let Ok(port) = text.parse() {
        return Ok(RedisListen::Port(port));
    }

    let address = parse_address(&text.replacen("localhost:", "127.0.0.1:", 1)).ok_or(
        "expected a port up to 65535, such as 6379, or an IP address and a port, such as \
         127.0.0.1:6379 or [::]:6379",
    )?;
    if text.starts_with(':') {
        Ok(RedisListen::ImplicitLoopback(address.port()))
    } else {
        Ok(RedisListen::Address(address))
    }
}

/// Returns an address at which local clients can reach the listener, by replacing a wildcard
/// address such as 0.0.0.0 with loopback.
pub(crate) fn local_client_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Returns whether two listeners would need the same port on the same interface.
pub(super) fn overlap(first: SocketAddr, second: SocketAddr) -> bool {
    // With port 0, the OS gives each listener a free port.
    if first.port() != second.port() || first.port() == 0 {
        return false;
    }

    let has_wildcard = first.ip().is_unspecified() || second.ip().is_unspecified();
    let is_same_family = first.is_ipv4() == second.is_ipv4();
    first.ip() == second.ip() || (has_wildcard && is_same_family)
}

/// Parses a socket address. `:PORT` is short for `127.0.0.1:PORT`.
fn parse_address(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix(':') {
        Some(port) => Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into()),
        None => text.parse().ok(),
    }
}
