//! A preloaded library (`LD_PRELOAD`) that can fail or stall the writes and syncs of a server's
//! write-ahead log. It can also shift the server's clock and set the source address of its
//! connections.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use kvstore_testkit::LaunchConfig;

use crate::setup::TortureSetup;

const SOURCE: &str = include_str!("../shim/fail.c");

/// The compiled library.
pub(crate) struct Shim {
    library: PathBuf,
}

impl Shim {
    /// Compiles the library in `scratch`.
    pub(crate) async fn compile(scratch: &Path) -> anyhow::Result<Shim> {
        let (source, library) = (scratch.join("fail.c"), scratch.join("fail.so"));
        std::fs::write(&source, SOURCE)?;
        let arguments = ["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"].map(Path::new);
        let output = tokio::process::Command::new("cc")
            .args(arguments)
            .args([&library, &source])
            .stdin(Stdio::null())
            .output()
            .await?;
        anyhow::ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(Shim { library })
    }

    /// Configures a server that preloads the library, and returns the path of its trigger file.
    /// Writing to that file starts the fault that its contents name.
    pub(crate) fn launch(
        &self,
        setup: &TortureSetup,
        name: &str,
    ) -> anyhow::Result<(LaunchConfig, PathBuf)> {
        let trigger = setup.scratch.join(format!("{name}.trigger"));
        let mut launch = setup.launch(name)?;
        launch.environment.extend([
            ("LD_PRELOAD", self.library.clone().into()),
            ("TORTURE_TRIGGER", trigger.clone().into()),
        ]);
        Ok((launch, trigger))
    }
}
