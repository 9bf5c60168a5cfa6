//! Runs a server on a small private file system whose free space a test controls.

use std::{fs::File, path::PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

use super::running::{BINARY, ServerProcess, eventually, free_address};
use crate::backup::create::with_small_disk;

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) struct SmallVolume {
    /// The path under which this process reaches the file system while the server runs.
    pub(crate) path: PathBuf,
    _mount_point: TempDir,
}

impl SmallVolume {
    /// Starts a server with a Redis port on a volume of 1 GiB.
    pub(crate) fn start(environment: &[(&str, &str)]) -> (ServerProcess, Self) {
        Self::start_with_size(1_024, environment)
    }

    pub(crate) fn start_with_size(mib: u64, environment: &[(&str, &str)]) -> (ServerProcess, Self) {
        let mount_point = TempDir::new().expect("a directory");
        let path = mount_point.path().display();
        let line = format!(
            "mount -o remount,size={mib}m,nr_inodes=1000 '{path}' && \
             exec '{BINARY}' serve --listen {} --data-dir '{path}/data' --redis-listen 127.0.0.1:0",
            free_address()
        );
        let mut command = with_small_disk(mount_point.path(), &line, "");
        command.envs(environment.iter().copied());
        let server = ServerProcess::start_command(command);
        let path = format!("/proc/{}/root{path}", server.pid().as_raw_nonzero()).into();
        (server, Self { path, _mount_point: mount_point })
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let disk = statvfs(&self.path).expect("the volume is mounted");
        disk.f_bavail * disk.f_frsize
    }

    /// Resizes the file of another program, so that this much space is free.
    pub(crate) fn set_free_bytes(&self, bytes: u64) {
        let file = File::options()
            .append(true)
            .create(true)
            .open(self.path.join("filler"))
            .expect("a file");
        // The server may take some of the space first.
        eventually("the space is allocated", || {
            let length = file.metadata().expect("a size").len();
            let wanted = (length + self.free_bytes()).saturating_sub(bytes);
            if wanted > length {
                fallocate(&file, FallocateFlags::empty(), length, wanted - length).is_ok()
            } else {
                file.set_len(wanted).is_ok()
            }
        });
    }
}
