//! The context that all groups of the standard benchmark share.

use std::path::Path;

use crate::{kvstore::KvstoreConfig, rounds::RoundSchedule};

pub(super) struct StandardBench<'a> {
    pub(super) binary: &'a Path,
    pub(super) work_dir: &'a Path,
    pub(super) schedule: RoundSchedule,
    /// Whether this is a smoke test.
    pub(super) is_quick: bool,
}

impl<'a> StandardBench<'a> {
    /// Returns the configuration of a server with default settings.
    pub(super) const fn setup(&self) -> KvstoreConfig<'a> {
        KvstoreConfig {
            binary: self.binary,
            work_dir: self.work_dir,
            cgroup: None,
            settings: Vec::new(),
        }
    }
}
