//! Tests nodes on a real Citus cluster. Citus is not packaged, so the developer must install it.

#![expect(clippy::indexing_slicing, reason = "a wrong index should fail the test")]

mod counters;
mod doubts;
mod maintenance;
mod moves;
mod rolling;
mod routing;
mod switching;
mod web_roles;
mod workers;

use kvstore_testkit::{CitusCluster, PostgresOptions, PostgresServer};

use super::pooler::serve;
use crate::support::{
    resp_client::LISTEN,
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

const COORDINATOR: &str = "coordinator";
const WORKERS: &str = "workers";

/// Two workers, over which kvstore's table is distributed in four shards.
struct Deployment {
    citus: CitusCluster,
    routing: &'static str,
}

impl Deployment {
    fn start(routing: &'static str) -> Self {
        Self::on(CitusCluster::start(2, &options(&[])).expect("a cluster"), routing)
    }

    fn start_with_proxies(routing: &'static str) -> Self {
        Self::on(CitusCluster::start_with_proxies(2, &options(&[])).expect("a cluster"), routing)
    }

    fn on(citus: CitusCluster, routing: &'static str) -> Self {
        let deployment = Self { citus, routing };
        deployment.command(&["migrate", "--distribute"], 0);
        deployment
    }

    /// Runs a command with the deployment's settings, and returns its output.
    fn command(&self, arguments: &[&str], code: i32) -> String {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_STORAGE", "postgres");
        command.env("KVSTORE_DATABASE_URL", self.citus.url());
        command.env("KVSTORE_DATABASE_ROUTING", self.routing);
        command.env("KVSTORE_LISTEN", "127.0.0.1:0");
        let output = run(command, b"");
        expect_exit(&output, code) + &text(&output.stderr)
    }

    fn serve(&self, arguments: &[&str]) -> ServerProcess {
        self.serve_at(&self.citus.url(), arguments)
    }

    fn serve_at(&self, url: &str, arguments: &[&str]) -> ServerProcess {
        let routing = ["--database-routing", self.routing];
        serve(url, &[&LISTEN[..], &routing, arguments].concat())
    }

    fn sql(&self, text: &str) -> String {
        sql(&self.citus.coordinator, text)
    }

    fn keys_on(&self, worker: usize, count: usize) -> Vec<String> {
        self.citus.keys_on(&self.citus.workers[worker], count).expect("keys")
    }

    fn keys(&self) -> Vec<String> {
        [self.keys_on(0, 4), self.keys_on(1, 4)].concat()
    }

    fn port_of(&self, worker: usize) -> u16 {
        self.citus.port_of(&self.citus.workers[worker])
    }

    /// Returns the number of nodes that hold a lease, and therefore use the workers directly.
    fn lease_count(&self) -> usize {
        let sql = "SELECT count(DISTINCT pid) FROM pg_locks JOIN pg_stat_activity USING (pid) \
            WHERE locktype = 'advisory' AND granted AND query LIKE '%pg_blocking_pids%' \
            AND application_name = 'kvstore'";
        self.sql(sql).parse().expect("a number")
    }
}

/// The servers do not wait for their disks unless a session asks for it, as kvstore's must.
fn options(settings: &[(&str, &str)]) -> PostgresOptions {
    let common = [("synchronous_commit", "off"), ("citus.shard_count", "4")];
    PostgresOptions::with_settings(&[&common, settings].concat())
}

fn sql(server: &PostgresServer, text: &str) -> String {
    server.sql("postgres", text).expect(text)
}
