//! The server binary and the scratch directory that all tests share.

use std::path::PathBuf;

use kvstore_testkit::{Deployment, Faults, LaunchConfig};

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

    /// Like `launch`, for a server whose disk can fail.
    pub(crate) fn launch_with_faults(&self, name: &str) -> anyhow::Result<(LaunchConfig, Faults)> {
        let (mut launch, faults) = (self.launch(name)?, Faults::new(&self.scratch, name));
        launch.environment.extend(faults.environment()?);
        Ok((launch, faults))
    }

    /// Configures nodes with Redis ports.
    pub(crate) fn deployment(
        &self,
        name: &str,
        members: usize,
        spares: usize,
    ) -> anyhow::Result<Deployment> {
        Ok(Deployment::new(&self.binary, &self.scratch, name, members, spares)?.with_redis())
    }
}
