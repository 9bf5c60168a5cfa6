//! Starts kvstore in each of its deployments.

use anyhow::Result;
use kvstore_testkit::{
    LaunchConfig, PostgresOptions, PostgresServer, SyncMode, free_port, start_server,
};

use super::{
    http,
    server::{BenchNode, BenchServer},
};
use crate::{
    bench::{Bench, output_of},
    load::{BASE, Dialect, WireProtocol},
};

/// Settings that differ from the defaults, as environment variables.
pub(crate) type ServerVariables<'a> = &'a [(&'static str, &'a str)];

/// Starts a single node, which is paused between its turns.
pub(crate) fn single(bench: &Bench, settings: ServerVariables) -> Result<BenchServer> {
    start([configure(bench, settings)?])?.paused()
}

pub(crate) fn cluster(bench: &Bench) -> Result<BenchServer> {
    let cluster = start(LaunchConfig::cluster(&bench.binary, &bench.new_dir()?, "node", 3)?)?;
    // A new cluster accepts collections only after its nodes have agreed on a format.
    BenchServer::when_ready(cluster.name, cluster.dialect, cluster.nodes, |node| {
        node.call(&["LPUSH", "probe", "element"])
    })
}

pub(crate) fn on_postgres(
    bench: &Bench,
    url: &str,
    nodes: usize,
    settings: ServerVariables,
) -> Result<BenchServer> {
    let storage = [("KVSTORE_STORAGE", "postgres"), ("KVSTORE_DATABASE_URL", url)];
    let settings = [&storage, settings].concat();
    start((0..nodes).map(|_| configure(bench, &settings)).collect::<Result<Vec<_>>>()?)
}

pub(crate) fn migrate(bench: &Bench, url: &str, arguments: &[&str]) -> Result<()> {
    let mut migrate = configure(bench, &[])?.command().into_std();
    migrate.args(["migrate", "--storage", "postgres", "--database-url", url]);
    output_of(migrate.args(arguments)).map(drop)
}

pub(crate) fn database_server() -> Result<PostgresServer> {
    PostgresServer::start(database_options())
}

/// Turns off autovacuum, which would slow down only a few rounds at random.
pub(crate) fn database_options() -> PostgresOptions {
    let settings = [("max_connections", "200"), ("autovacuum", "off")];
    PostgresOptions { sync_mode: SyncMode::On, ..PostgresOptions::with_settings(&settings) }
}

pub(crate) fn configure(bench: &Bench, settings: ServerVariables) -> Result<LaunchConfig> {
    let mut launch = LaunchConfig::new(&bench.binary, &bench.new_dir()?, "data")?;
    launch.environment.extend(settings.iter().map(|(name, value)| (*name, value.into())));
    Ok(launch)
}

pub(crate) fn start(launches: impl IntoIterator<Item = LaunchConfig>) -> Result<BenchServer> {
    let mut nodes = Vec::new();
    for mut launch in launches {
        let redis_port = free_port()?;
        launch.environment.insert("KVSTORE_REDIS_LISTEN", redis_port.to_string().into());
        launch.wrapper.extend(["setpriv".into(), "--pdeathsig=KILL".into()]);
        nodes.push(BenchNode {
            process: start_server(launch.serve_command(), Some(&launch.log))?.0,
            http_port: Some(launch.port()),
            redis_port: Some(redis_port),
            dir: launch.data_dir,
        });
    }
    BenchServer::when_ready("kvstore", Dialect::Rest, nodes, |node| {
        http::get(node.port(WireProtocol::Http)?, &format!("{BASE}/health/")).map(drop)
    })
}
