//! Opens the server's listening sockets in two steps: it binds an address before the store is
//! opened, and listens only once the server can handle requests.

use std::{io, net::SocketAddr};

use anyhow::Context;
use kvstore_storage::Store;
use tokio::net::{TcpListener, TcpSocket};

use super::store::close;
use crate::{error::FatalError, exit::Exit, settings::ServerSettings};

/// The size of the accept queue. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 1024;

/// The server's sockets while they are bound but not listening. Connections are refused for now, so
/// that clients fail over instead of waiting for the startup.
pub(super) struct BoundSockets {
    http: BoundSocket,
    redis: Option<BoundSocket>,
}

/// The server's sockets once they accept connections.
pub(super) struct Listeners {
    pub(super) http: TcpListener,
    pub(super) redis: Option<TcpListener>,
    pub(super) addresses: ListenAddresses,
}

/// The addresses that the server listens on, including any port that the OS chose.
#[derive(Clone, Copy)]
pub(super) struct ListenAddresses {
    pub(super) http: SocketAddr,
    pub(super) redis: Option<SocketAddr>,
}

impl BoundSockets {
    pub(super) fn bind(settings: &ServerSettings) -> Result<Self, FatalError> {
        let http = BoundSocket::bind("--listen", settings.listen)?;
        let redis = match settings.redis_address() {
            Some(address) => Some(BoundSocket::bind("--redis-listen", address)?),
            None => None,
        };
        Ok(Self { http, redis })
    }

    /// Starts accepting connections. Closes the store if a socket cannot listen.
    pub(super) async fn listen(self, store: &dyn Store) -> anyhow::Result<Listeners> {
        let http = self.http.listen(store).await?;
        let redis = match self.redis {
            Some(socket) => Some(socket.listen(store).await?),
            None => None,
        };

        let addresses = ListenAddresses {
            redis: redis.as_ref().and_then(|listener| listener.local_addr().ok()),
            http: http.local_addr().context("failed to get the listener's address")?,
        };
        Ok(Listeners { http, redis, addresses })
    }
}

/// A bound socket, with the flag and the address that an error message names.
struct BoundSocket {
    socket: TcpSocket,
    flag: &'static str,
    address: SocketAddr,
}

impl BoundSocket {
    fn bind(flag: &'static str, address: SocketAddr) -> Result<Self, FatalError> {
        let socket = bind_socket(address).map_err(|error| listen_error(flag, address, &error))?;
        Ok(Self { socket, flag, address })
    }

    async fn listen(self, store: &dyn Store) -> Result<TcpListener, FatalError> {
        match self.socket.listen(BACKLOG) {
            Ok(listener) => Ok(listener),
            Err(error) => {
                close(store).await?;
                Err(listen_error(self.flag, self.address, &error))
            }
        }
    }
}

fn bind_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allow binding while connections from a previous process are still closing, as
    // `TcpListener::bind` does.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

fn listen_error(flag: &str, address: SocketAddr, error: &io::Error) -> FatalError {
    FatalError::new(
        Exit::Listen,
        format!(
            "cannot listen on {address}: {error}; stop the process that uses this address, or \
             choose another address with {flag}"
        ),
    )
}
