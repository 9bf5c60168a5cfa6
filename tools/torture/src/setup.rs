//! The server binary and the scratch directory that all tests share.

use std::path::PathBuf;

use kvstore_testkit::LaunchConfig;

pub(crate) struct TortureSetup {
    /// The path of the server binary.
    pub(crate) binary: PathBuf,
    /// A temporary directory that is kept only if a test fails.
    pub(crate) scratch: PathBuf,
}

impl TortureSetup {
    /// Configures a server whose data and log are stored under `name` in the scratch directory.
    pub(crate) fn launch(&self, name: &str) -> anyhow::Result<LaunchConfig> {
        LaunchConfig::new(&self.binary, &self.scratch, name)
    }
}
