//! Ends a test with kvstore's own checks of the store that the test leaves behind.

use std::time::Instant;

use kvstore_testkit::{ImportOutcome, LaunchConfig, audit_store};

use crate::summary::{TestReport, print_line};

/// Audits the store of stopped nodes, unless they have a deliberate bug.
pub(crate) fn audit(nodes: &[LaunchConfig]) -> anyhow::Result<()> {
    let has_variable = |name| nodes.iter().any(|node| node.environment.contains_key(name));
    if has_variable("KVSTORE_MUTANT") {
        return Ok(());
    }
    let started_at = Instant::now();
    let outcome = tokio::task::block_in_place(|| audit_store(nodes))?;
    // The store clock of a cluster stays ahead if the clocks of a majority have been ahead.
    anyhow::ensure!(
        outcome == ImportOutcome::Stored || has_variable("TORTURE_CLOCK"),
        "the export has an `updated_at` in the future"
    );
    print_line(&format!("the store passed its audit in {:.1?}", started_at.elapsed()));
    Ok(())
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
