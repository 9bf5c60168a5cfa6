//! Runs a deployment whose system clock a test can shift. In a cluster, the clocks of all nodes move
//! together. On PostgreSQL, only the database's clock moves.

use std::{fs, os::unix::fs::PermissionsExt as _};

use kvstore_testkit::{Faults, ImportOutcome, PostgresOptions, PostgresServer, audit_store};

use crate::{
    archive::ArchiveFixture,
    support::{
        cluster_nodes::TestCluster,
        resp_client::{LISTEN, RespClient},
        running::{ServerProcess, eventually, kvstore, run, text},
    },
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentKind {
    SingleNode,
    Cluster,
    Postgres,
}

pub(super) struct ShiftedDeployment {
    nodes: TestCluster,
    postgres: Option<PostgresServer>,
    pub(super) faults: Faults,
    pub(super) archive: ArchiveFixture,
}

impl ShiftedDeployment {
    pub(super) fn new(kind: DeploymentKind) -> Self {
        let archive = ArchiveFixture::new();
        // PostgreSQL runs as another user.
        fs::set_permissions(archive.path(""), fs::Permissions::from_mode(0o755))
            .expect("a directory");
        let faults = Faults::new(archive.path("").as_ref(), "all");
        let variables = faults.environment().expect("a library");
        let mut nodes =
            TestCluster::with_failovers(if kind == DeploymentKind::Cluster { 3 } else { 1 });
        let mut postgres = None;
        if kind == DeploymentKind::Postgres {
            let environment =
                variables.map(|(name, value)| format!("{name}={}", value.display())).into();
            let started =
                PostgresServer::start(PostgresOptions { environment, ..Default::default() });
            nodes.use_postgres(
                &postgres.insert(started.expect("PostgreSQL starts")).url("postgres"),
            );
        } else {
            variables.into_iter().for_each(|(name, value)| nodes.set(name, value));
            nodes.set("KVSTORE_ARCHIVE", archive.location());
        }
        Self { nodes, postgres, faults, archive }
    }

    pub(super) fn start(&mut self) {
        let every: &[&str] = if self.postgres.is_none() { &["--archive-every", "1"] } else { &[] };
        for node in self.nodes.all() {
            self.nodes.start_with(node, &[&LISTEN, every].concat());
        }
        self.query("SET started 1");
        self.wait_for_archive(|archive| {
            archive.get("restorable_since").is_some_and(|time| time.is_string())
        });
    }

    /// Kills all nodes once the archive has their writes.
    pub(super) fn kill(&mut self) {
        self.wait_for_archive(|_| true);
        let all = self.nodes.all();
        self.nodes.kill_nodes(&all);
    }

    /// The archiver takes a snapshot when it notices that the system clock has been set back.
    pub(super) fn wait_for_second_snapshot(&self) {
        self.wait_for_archive(|_| self.archive.objects("snapshots").len() > 1);
    }

    fn wait_for_archive(&self, condition: impl Fn(&serde_json::Value) -> bool) {
        eventually("the archive has caught up", || {
            let mut archives =
                self.nodes.all().into_iter().map(|node| self.nodes.server(node).health("/archive"));
            self.postgres.is_some()
                || archives.any(|archive| {
                    archive.get("behind_seconds") == Some(&0.into()) && condition(&archive)
                })
        });
    }

    /// Returns the time behind which the store clock on PostgreSQL does not move back.
    pub(super) fn saved_time(&self) -> i64 {
        let query = "SELECT coalesce(max(value), 0) FROM kv_meta WHERE name = 'store_time'";
        let postgres = self.postgres.as_ref().expect("PostgreSQL");
        postgres.sql("postgres", query).expect("a result").parse().expect("a number")
    }

    pub(super) fn server(&self) -> &ServerProcess {
        self.nodes.server(0)
    }

    /// Repeats a command until a cluster has a leader.
    pub(super) fn query(&self, command: &str) -> String {
        let mut reply = None;
        eventually(command, || {
            reply = RespClient::connect(self.server())
                .try_query(command)
                .ok()
                .filter(|reply| !reply.starts_with('-'));
            reply.is_some()
        });
        reply.expect("a reply")
    }

    /// Audits the store of the stopped deployment.
    pub(super) fn audit(&self) -> ImportOutcome {
        let mut launches = self.nodes.launches();
        // The audit must run with the true time.
        launches.iter_mut().for_each(|launch| drop(launch.environment.remove("LD_PRELOAD")));
        audit_store(&launches).expect("the audit passes")
    }

    pub(super) fn doctor(&self) -> String {
        let mut command = kvstore(&["doctor", "--listen", &self.nodes.address(0), "--data-dir"]);
        command.arg(self.nodes.data(0)).envs(&self.nodes.node(0).launch.environment);
        text(&run(command, b"").stdout)
    }
}
