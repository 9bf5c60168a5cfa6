//! Ends a test with kvstore's own checks of the store that the test leaves behind.

use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use kvstore_testkit::{Deployment, ImportOutcome, LaunchConfig, audit_store};

use crate::summary::{TestReport, print_line};

/// Audits the store of stopped nodes, unless they have a deliberate bug.
pub(crate) fn audit(nodes: &[LaunchConfig]) -> anyhow::Result<()> {
    let variable = |name| nodes.iter().filter_map(move |node| node.environment.get(name));
    if variable("KVSTORE_MUTANT").next().is_some() {
        return Ok(());
    }
    let started_at = Instant::now();
    let outcome = tokio::task::block_in_place(|| audit_store(nodes))?;
    // The store clock of a cluster stays ahead if the clocks of a majority have been ahead.
    anyhow::ensure!(
        outcome == ImportOutcome::Stored
            || variable("TORTURE_CLOCK").any(|file| Path::new(file).exists()),
        "the export has an `updated_at` in the future"
    );
    print_line(&format!("the store passed its audit in {:.1?}", started_at.elapsed()));
    Ok(())
}

/// Stops the nodes, which must exit cleanly, and then audits their store.
pub(crate) fn stop_and_audit(deployment: &mut Deployment) -> anyhow::Result<()> {
    deployment.stop_all()?;
    audit(&deployment.launches()).context("the final audit failed")
}

impl TestReport {
    /// Adds the result of [`audit`] to a test that has passed.
    pub(crate) fn audited(self, nodes: &[LaunchConfig]) -> Self {
        match matches!(self, Self::Passed(_)).then(|| audit(nodes)) {
            Some(Err(error)) => Self::Failed(vec![format!("the final audit failed: {error:#}")]),
            _ => self,
        }
    }
}
