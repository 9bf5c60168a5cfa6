//! The server binary and the scratch directory that all tests share.

use std::path::PathBuf;

use kvstore_testkit::Launch;

pub(crate) struct Setup {
    /// The path of the server binary.
    pub(crate) binary: PathBuf,
    /// A temporary directory that is kept only if a test fails.
    pub(crate) scratch: PathBuf,
}

impl Setup {
    /// Configures a server whose data and log are stored under `name` in the scratch directory.
    pub(crate) fn launch(&self, name: &str) -> anyhow::Result<Launch> {
        Launch::new(&self.binary, &self.scratch, name)
    }
}
