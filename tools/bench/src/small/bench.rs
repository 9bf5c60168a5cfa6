//! `Bench`: the shared context of the groups of the standard benchmark.

use std::path::Path;

use crate::{kvstore::Setup, report::Purpose, rounds::Schedule};

/// The context that the groups share.
pub(super) struct Bench<'a> {
    pub(super) binary: &'a Path,
    pub(super) work: &'a Path,
    pub(super) schedule: Schedule,
    pub(super) purpose: Purpose,
}

impl<'a> Bench<'a> {
    /// Whether this is a smoke test.
    pub(super) fn is_quick(&self) -> bool {
        self.purpose == Purpose::Try
    }

    /// The configuration of a server with default settings.
    pub(super) const fn setup(&self) -> Setup<'a> {
        Setup { binary: self.binary, work: self.work, cgroup: None, settings: Vec::new() }
    }
}
