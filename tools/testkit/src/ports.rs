//! Reserves loopback ports for servers until this process exits.
//!
//! A process reserves a block of TCP ports by binding the UDP port at the start of the block. Unlike
//! a lock file, this works across users and checkouts and leaves nothing behind. No port is handed
//! out twice, so a server keeps its port while it is down.

use std::{
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context, Result, ensure};
use tokio::net::TcpSocket;

/// These ports are below Linux's ephemeral range, so the kernel never assigns one to another socket.
/// `clients/js/test/servers.js` reserves blocks in the same way.
const PORTS: Range<u16> = 15_000..32_000;
const BLOCK_PORTS: u16 = 100;

/// Reserves a port.
///
/// # Errors
/// Returns an error if all ports are reserved.
pub fn free_port() -> Result<u16> {
    free_ports(1)
}

/// Reserves `count` consecutive ports and returns the first.
///
/// # Errors
/// Returns an error if there is no such range.
pub fn free_ports(count: u16) -> Result<u16> {
    static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts::new());
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner).take(count)
}

struct ReservedPorts {
    locks: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl ReservedPorts {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn take(&mut self, count: u16) -> Result<u16> {
        ensure!(count <= BLOCK_PORTS, "at most {BLOCK_PORTS} consecutive ports can be reserved");
        loop {
            if self.unused.len() < count.into() {
                self.reserve_block()?;
            }
            let first = self.unused.start;
            self.unused.start += count;
            if (first..first + count).all(is_free) {
                return Ok(first);
            }
        }
    }

    fn reserve_block(&mut self) -> Result<()> {
        let (first, lock) = PORTS
            .step_by(BLOCK_PORTS.into())
            .find_map(|first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?)))
            .with_context(|| format!("all ports in {PORTS:?} are reserved"))?;
        self.locks.push(lock);
        self.unused = first..first + BLOCK_PORTS;
        Ok(())
    }
}

/// Checks that no unrelated program uses the port. The probe must not listen, because a process
/// that another thread forks during the probe would briefly keep the port occupied.
fn is_free(port: u16) -> bool {
    let bind = |socket: TcpSocket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    };
    TcpSocket::new_v4().and_then(bind).is_ok()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::TcpListener};

    use super::*;

    #[test]
    fn independent_owners_never_get_the_same_port() {
        let (mut owners, mut seen) =
            ([ReservedPorts::new(), ReservedPorts::new()], BTreeSet::new());
        for count in [1, 60, 60, BLOCK_PORTS, 1] {
            for owner in &mut owners {
                let first = owner.take(count).unwrap();
                assert!((first..first + count).all(|port| seen.insert(port)), "{first} is reused");
            }
        }
    }

    #[test]
    fn port_of_another_program_is_skipped() {
        let mut ports = ReservedPorts::new();
        let occupied = ports.take(1).unwrap();
        let _other = TcpListener::bind((Ipv4Addr::LOCALHOST, occupied)).unwrap();
        ports.unused.start = occupied;
        assert_ne!(ports.take(1).unwrap(), occupied);
    }
}
