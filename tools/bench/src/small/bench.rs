//! `StandardBench`: the shared context of the groups of the standard benchmark.

use std::path::Path;

use crate::{kvstore::Setup, report::RunPurpose, rounds::Schedule};

/// The context that the groups share.
pub(super) struct StandardBench<'a> {
    pub(super) binary: &'a Path,
    pub(super) work_dir: &'a Path,
    pub(super) schedule: Schedule,
    pub(super) purpose: RunPurpose,
}

impl<'a> StandardBench<'a> {
    /// Whether this is a smoke test.
    pub(super) fn is_quick(&self) -> bool {
        self.purpose == RunPurpose::Try
    }

    /// The configuration of a server with default settings.
    pub(super) const fn setup(&self) -> Setup<'a> {
        Setup { binary: self.binary, work_dir: self.work_dir, cgroup: None, settings: Vec::new() }
    }
}
