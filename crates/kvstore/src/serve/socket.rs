//! Opens the server's listening sockets in two steps: it binds an address before the store is
//! opened, and listens only once the server can handle requests.

use std::{io, net::SocketAddr};

use kvstore_storage::Store;
use tokio::net::{TcpListener, TcpSocket};

use super::store::close;
use crate::{error::FatalError, exit::Exit};

/// The size of the accept queue. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 1024;

/// Binds an address without listening on it. Connections are refused for now, so that clients fail
/// over instead of waiting for the startup.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Allow binding while connections from a previous process are still closing, as
    // `TcpListener::bind` does.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Starts accepting connections. Closes the store if that fails.
pub(super) async fn listen(
    socket: TcpSocket,
    (flag, address): (&str, SocketAddr),
    store: &dyn Store,
) -> Result<TcpListener, FatalError> {
    match socket.listen(BACKLOG) {
        Ok(listener) => Ok(listener),
        Err(error) => {
            close(store).await?;
            Err(listen_error(flag, address, &error))
        }
    }
}

pub(super) fn listen_error(flag: &str, address: SocketAddr, error: &io::Error) -> FatalError {
    FatalError::new(
        Exit::Listen,
        format!(
            "cannot listen on {address}: {error}; stop the process that uses this address, or \
             choose another address with {flag}"
        ),
    )
}
