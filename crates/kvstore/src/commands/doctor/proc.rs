//! Uses `/proc` to find the process that holds a file lock or listens on a port. Only root can see
//! all details of other users' processes.

use std::{fmt, fs, os::unix::fs::MetadataExt, path::Path};

use kvstore_text::escape;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProcessInfo {
    id: u32,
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
    fn from_pid(id: u32) -> Self {
        let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
        Self { id, name: escape(name.trim().as_bytes()) }
    }
}

pub(super) fn holder_of_lock(path: &Path) -> Option<ProcessInfo> {
    let inode = fs::metadata(path).ok()?.ino();
    lock_holder(&fs::read_to_string("/proc/locks").ok()?, inode).map(ProcessInfo::from_pid)
}

/// Parses `/proc/locks`. In a line such as `1: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF`, 1234
/// is the process ID and 5678 is the inode.
fn lock_holder(locks: &str, inode: u64) -> Option<u32> {
    locks.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, process, file, ..] = fields[..] else { return None };

        let locked_inode = file.rsplit(':').next()?.parse::<u64>().ok()?;
        if locked_inode == inode { process.parse().ok() } else { None }
    })
}

pub(super) fn holder_of_port(port: u16) -> Option<ProcessInfo> {
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].iter().filter_map(|path| fs::read_to_string(path).ok());
    let sockets: Vec<String> = tables.flat_map(|table| listening(&table, port)).collect();

    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.find(|id| owns_any_socket(*id, &sockets)).map(ProcessInfo::from_pid)
}

/// Returns the sockets that listen on a port, in the format of the link targets in
/// `/proc/<pid>/fd`.
fn listening(table: &str, port: u16) -> Vec<String> {
    let rows_after_header = table.lines().skip(1);
    rows_after_header
        .filter_map(|row| inode_if_listening(row, port))
        .map(|inode| format!("socket:[{inode}]"))
        .collect()
}

/// Parses a row of `/proc/net/tcp`, and returns the socket's inode if it listens on `port`.
fn inode_if_listening(row: &str, port: u16) -> Option<&str> {
    const LISTEN: &str = "0A";

    let fields: Vec<_> = row.split_whitespace().collect();
    let [_, local_address, _, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };

    // The address is hexadecimal, such as `0100007F:1F40` for 127.0.0.1:8000.
    let (_, port_hex) = local_address.rsplit_once(':')?;
    let local_port = u16::from_str_radix(port_hex, 16).ok()?;
    (local_port == port && state == LISTEN).then_some(inode)
}

fn owns_any_socket(id: u32, sockets: &[String]) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{id}/fd")) else { return false };
    files
        .flatten()
        .filter_map(|file| fs::read_link(file.path()).ok())
        .any(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_locks_and_tcp_sockets() {
        let locks = "1: POSIX  ADVISORY  WRITE 11 fe:00:7 0 EOF\n2: FLOCK  ADVISORY  WRITE 12 \
            fe:00:7 0 EOF\n";
        assert_eq!(lock_holder(locks, 7), Some(12));
        assert_eq!(lock_holder(locks, 8), None);
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   \
         uid  timeout inode\n\
         \x20  0: 0100007F:1F40 00000000:0000 0A 00000000:00000000 00:00000000 \
         00000000     0        0 42 1 x 100 0 0 10 0\n\
         \x20  1: 0100007F:1F40 0100007F:9999 01 00000000:00000000 00:00000000 \
         00000000     0        0 43 1 x 100 0 0 10 0\n";
        assert_eq!(listening(table, 8000), ["socket:[42]"]);
        assert_eq!(listening(table, 8001), Vec::<String>::new());
    }

    #[test]
    fn finds_this_process_by_its_port_and_lock() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        assert_eq!(holder_of_port(port).expect("found").id, std::process::id());
        let file = tempfile::NamedTempFile::new().expect("a file");
        rustix::fs::flock(file.as_file(), rustix::fs::FlockOperation::LockExclusive)
            .expect("locked");
        assert_eq!(holder_of_lock(file.path()).expect("found").id, std::process::id());
    }
}
