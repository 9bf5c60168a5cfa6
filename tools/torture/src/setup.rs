//! `Setup`: the server's binary and the scratch directory, which all tests share.

use std::path::PathBuf;

use kvstore_testkit::Launch;

/// The setup that all tests share.
pub(crate) struct Setup {
    /// The server's binary.
    pub(crate) binary: PathBuf,
    /// A temporary directory, kept only after a failure.
    pub(crate) scratch: PathBuf,
}

impl Setup {
    /// A server with its data and its log below the scratch directory, under this name.
    pub(crate) fn launch(&self, name: &str) -> anyhow::Result<Launch> {
        Launch::new(&self.binary, &self.scratch, name)
    }
}
