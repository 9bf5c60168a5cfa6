//! The three phases of a benchmark: loading the records, running the workload and deleting the
//! records. Each phase shows a progress bar and reacts to signals.

use std::{sync::Arc, time::Instant};

use anyhow::bail;
use kvstore_client::Client;

use super::{
    load::load_records, prefix::delete_records, records::BenchRecords, report::LoadReport,
    run::BenchPlan, signals::BenchSignals, stats::BenchOutcome,
};
use crate::terminal::bar;

pub(super) struct BenchSession {
    pub(super) signals: BenchSignals,
    /// The client for the checks and the cleanup.
    pub(super) client: Client,
    /// One client for each connection of the load phase and the workload.
    pub(super) clients: Vec<Client>,
    pub(super) records: Arc<BenchRecords>,
}

impl BenchSession {
    pub(super) async fn load(&mut self) -> anyhow::Result<LoadReport> {
        let bar = bar::counted(self.records.loaded(), "loading");
        let started = Instant::now();
        let stop = self.signals.stop_token();

        let loading = load_records(&self.records, &self.clients, &bar, &stop);
        let loaded = self.signals.run_stoppable(loading).await;
        bar.finish_and_clear();
        Ok(LoadReport::new(loaded?, started.elapsed()))
    }

    pub(super) async fn run(&mut self, plan: &BenchPlan) -> anyhow::Result<BenchOutcome> {
        let bar = bar::with_status_message();
        let stop = self.signals.stop_token();

        let outcome = self.signals.run_stoppable(plan.run(&self.clients, &bar, &stop)).await;
        bar.finish_and_clear();
        outcome
    }

    /// Deletes the loaded and inserted records.
    pub(super) async fn delete(&mut self) -> anyhow::Result<()> {
        if self.signals.is_aborted() {
            bail!("the cleanup was skipped");
        }

        let bar = bar::counted(self.records.count(), "deleting");
        let deleting = delete_records(&self.records, &self.client, &bar);
        let deleted = self.signals.run_cleanup(deleting).await;
        bar.finish_and_clear();
        deleted
    }
}
