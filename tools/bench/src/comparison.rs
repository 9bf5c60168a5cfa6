//! Runs a workload on kvstore, Valkey and Kvrocks in the same rounds, and prints them side by side.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::LoadSpec,
    report,
    results::Cell,
    rounds::Rounds,
    servers::{
        BenchServer,
        kvstore::{self, ServerVariables},
        peers,
    },
};

/// The number of keys or members in each command that prepares the data.
const PREPARED_PER_COMMAND: u64 = 100;
/// The size of the values that [`Comparison::store_strings`] writes.
pub(crate) const VALUE_BYTES: u64 = 200;

/// The positions of the servers in a comparison.
pub(crate) const KVSTORE: usize = 0;
pub(crate) const VALKEY: usize = 1;
pub(crate) const KVROCKS: usize = 2;

pub(crate) struct Comparison<'a> {
    bench: &'a Bench,
    /// kvstore, Valkey and, if it is installed, Kvrocks. All have their default memory settings.
    pub(crate) servers: Vec<BenchServer>,
}

impl<'a> Comparison<'a> {
    pub(crate) fn start(bench: &'a Bench, environment: ServerVariables) -> Result<Self> {
        let mut servers = vec![kvstore::single(bench, environment)?];
        servers.push(peers::valkey(bench, environment)?);
        servers.extend(peers::kvrocks(bench, None, environment)?);
        Ok(Self { bench, servers })
    }

    /// Returns "Valkey", or "Redis" if that replaces it.
    pub(crate) fn valkey_name(&self) -> &'static str {
        self.servers.get(VALKEY).map_or("", |server| server.name)
    }

    /// Starts a table for the cells of [`rates_and_ratios`].
    pub(crate) fn table(&self) {
        let valkey = self.valkey_name();
        report::table(&format!(
            "Workload | Data | kvstore | {valkey} | Kvrocks | ÷ {valkey} | ÷ Kvrocks"
        ));
    }

    /// Sends commands that together repeat `arguments` `count` times.
    pub(crate) fn prepare(&self, command: &str, arguments: &str, count: u64) -> Result<()> {
        let arguments = format!(" {arguments}").repeat(PREPARED_PER_COMMAND as usize);
        let commands = count.div_ceil(PREPARED_PER_COMMAND);
        for server in &self.servers {
            server.repeat(&format!("{command}{arguments}"), commands)?;
            server.wait_for_compaction(self.bench)?;
        }
        Ok(())
    }

    /// Writes the keys that the loads of each dialect use, and reads them once to fill the caches.
    /// Returns the description of the data.
    pub(crate) fn store_strings(&self, count: u64) -> Result<String> {
        let key = format!("key:<each:{count}:12>");
        self.prepare("MSET", &format!("{key} <text:{VALUE_BYTES}>"), count)?;
        self.prepare("MGET", &key, count)?;
        Ok(report::values(count, VALUE_BYTES))
    }

    /// Sends the same load to all servers, and prints its row.
    pub(crate) fn row(&self, name: &str, data: &str, load: &LoadSpec) -> Result<()> {
        let contenders = self.servers.iter().map(|server| server.contender(load.clone()));
        let rounds = self.bench.compare(contenders).with_context(|| name.to_owned())?;
        self.bench.data_row(name, data, rates_and_ratios(&rounds, KVSTORE, VALKEY));
        Ok(())
    }
}

/// Returns the rates of kvstore and its peers, and both ratios. `ours` and `valkey` are positions
/// among the contenders. Kvrocks is the last one, and directly follows Valkey if it is installed.
pub(crate) fn rates_and_ratios(rounds: &Rounds, ours: usize, valkey: usize) -> [Cell; 5] {
    let kvrocks = valkey + 1;
    [
        rounds.rate(ours),
        rounds.rate(valkey),
        rounds.rate(kvrocks),
        rounds.ratio(ours, valkey),
        rounds.ratio(ours, kvrocks),
    ]
}
