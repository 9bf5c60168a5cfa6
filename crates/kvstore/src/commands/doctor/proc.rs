//! Uses `/proc` to find the process that holds a file lock or listens on a port. Only root can see
//! all details of other users' processes.

use std::{fmt, fs, os::unix::fs::MetadataExt, path::Path};

use kvstore_text::escape;
use procfs::{
    LockType,
    net::{self, TcpState},
    process::{FDTarget, Process, all_processes},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProcessInfo {
    id: i32,
    /// The command name, or an empty string if it cannot be read.
    name: String,
}

impl fmt::Display for ProcessInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}", self.id)?;
        if self.name.is_empty() { Ok(()) } else { write!(f, " ({})", self.name) }
    }
}

impl ProcessInfo {
    fn from_pid(id: i32) -> Self {
        let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
        Self { id, name: escape(name.trim().as_bytes()) }
    }
}

pub(super) fn holder_of_lock(path: &Path) -> Option<ProcessInfo> {
    let inode = fs::metadata(path).ok()?.ino();
    let mut locks = procfs::locks().ok()?.into_iter();
    let lock = locks.find(|lock| lock.lock_type == LockType::FLock && lock.inode == inode)?;
    lock.pid.map(ProcessInfo::from_pid)
}

pub(super) fn holder_of_port(port: u16) -> Option<ProcessInfo> {
    // A machine without IPv6 has only the first table.
    let sockets = net::tcp().into_iter().chain(net::tcp6()).flatten();
    let inodes: Vec<u64> = sockets
        .filter(|socket| socket.state == TcpState::Listen && socket.local_address.port() == port)
        .map(|socket| socket.inode)
        .collect();

    let holder = all_processes().ok()?.flatten().find(|process| owns_socket(process, &inodes))?;
    Some(ProcessInfo::from_pid(holder.pid))
}

fn owns_socket(process: &Process, inodes: &[u64]) -> bool {
    let mut files = process.fd().into_iter().flatten().flatten();
    files.any(|file| matches!(file.target, FDTarget::Socket(inode) if inodes.contains(&inode)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_this_process_by_its_port_and_lock() {
        let id = rustix::process::getpid().as_raw_pid();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        assert_eq!(holder_of_port(port).expect("found").id, id);
        let file = tempfile::NamedTempFile::new().expect("a file");
        rustix::fs::flock(file.as_file(), rustix::fs::FlockOperation::LockExclusive)
            .expect("locked");
        assert_eq!(holder_of_lock(file.path()).expect("found").id, id);
    }
}
