//! Runs a deployment whose system clock a test can shift. In a cluster, the clocks of all nodes move
//! together. On PostgreSQL, only the database's clock moves.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use kvstore_testkit::{ImportOutcome, PostgresOptions, PostgresServer, audit_store};

use crate::{
    archive::ArchiveFixture,
    redis_protocol::{RespClient, wire::LISTEN},
    support::{
        cluster_nodes::ClusterLayout,
        preload::compile_preload_library,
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
    servers: Vec<ServerProcess>,
    postgres: Option<PostgresServer>,
    nodes: Vec<usize>,
    layout: ClusterLayout,
    environment: [(&'static str, String); 2],
    pub(super) archive: ArchiveFixture,
}

impl ShiftedDeployment {
    pub(super) fn new(kind: DeploymentKind) -> Self {
        let archive = ArchiveFixture::new();
        // PostgreSQL runs as another user.
        fs::set_permissions(archive.path(""), fs::Permissions::from_mode(0o755))
            .expect("a directory");
        let library = compile_preload_library(Path::new(&archive.path("")));
        let environment = [
            ("LD_PRELOAD", library.display().to_string()),
            ("TORTURE_CLOCK", archive.path("clock")),
        ];
        let postgres = (kind == DeploymentKind::Postgres).then(|| {
            let environment =
                environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
            PostgresServer::start(PostgresOptions { environment, ..Default::default() })
                .expect("PostgreSQL starts")
        });
        let nodes = if kind == DeploymentKind::Cluster { vec![0, 1, 2] } else { vec![0] };
        let layout = ClusterLayout::new(nodes.len());
        Self { servers: Vec::new(), postgres, nodes, layout, environment, archive }
    }

    pub(super) fn shift_clock(&self, seconds: i64) {
        fs::write(self.archive.path("next"), seconds.to_string()).expect("a file");
        fs::rename(self.archive.path("next"), self.archive.path("clock")).expect("a file");
    }

    fn command(&self, subcommand: &str, node: usize) -> Command {
        let mut command = kvstore(&[subcommand, "--listen", &self.layout.address(node)]);
        match &self.postgres {
            Some(postgres) => {
                command.args(["--storage", "postgres", "--database-url", &postgres.url("postgres")])
            }
            None => {
                command.arg("--data-dir").arg(self.layout.data(node)).envs(self.environment.clone())
            }
        };
        command
    }

    pub(super) fn start(&mut self) {
        let members: Vec<_> = self.nodes.iter().map(|node| self.layout.address(*node)).collect();
        for node in &self.nodes {
            let mut command = self.command("serve", *node);
            command
                .args(LISTEN)
                .envs((members.len() > 1).then(|| ("REPLICA_NODES", members.join(","))));
            if self.postgres.is_none() {
                command.args(["--archive", &self.archive.location(), "--archive-every", "1"]);
            }
            self.servers.push(ServerProcess::start_command(command));
        }
        self.query("SET started 1");
        self.wait_for_archive(|archive| {
            archive.get("restorable_since").is_some_and(|time| time.is_string())
        });
    }

    /// Kills all nodes once the archive has their writes.
    pub(super) fn kill(&mut self) {
        self.wait_for_archive(|_| true);
        self.servers.clear();
    }

    /// The archiver takes a snapshot when it notices that the system clock has been set back.
    pub(super) fn wait_for_second_snapshot(&self) {
        self.wait_for_archive(|_| self.archive.objects("snapshots").len() > 1);
    }

    fn wait_for_archive(&self, condition: impl Fn(&serde_json::Value) -> bool) {
        eventually("the archive has caught up", || {
            let mut archives = self.servers.iter().map(|server| server.health("/archive"));
            self.postgres.is_some()
                || archives.any(|archive| {
                    archive.get("behind_seconds") == Some(&0.into()) && condition(&archive)
                })
        });
    }

    /// Returns the time behind which the store clock on PostgreSQL does not move back.
    pub(super) fn saved_time(&self) -> Option<String> {
        let query = "SELECT value FROM kv_meta WHERE name = 'store_time'";
        Some(self.postgres.as_ref()?.sql("postgres", query).expect("a result"))
    }

    pub(super) fn server(&self) -> &ServerProcess {
        self.servers.first().expect("the deployment is running")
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
        let launches = self.nodes.iter().map(|node| {
            let mut launch = self.layout.node(*node).clone();
            match &self.postgres {
                Some(postgres) => launch.environment.extend([
                    ("KVSTORE_STORAGE", "postgres".into()),
                    ("KVSTORE_DATABASE_URL", postgres.url("postgres").into()),
                ]),
                None => {
                    launch.environment.extend([("KVSTORE_ARCHIVE", self.archive.location().into())])
                }
            }
            launch
        });
        audit_store(&Vec::from_iter(launches)).expect("the audit passes")
    }

    pub(super) fn doctor(&self) -> String {
        text(&run(self.command("doctor", 0), b"").stdout)
    }
}
