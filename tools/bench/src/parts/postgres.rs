//! Compares a PostgreSQL node with pgbench, which sends the statements that an application would
//! use without kvstore. Other nodes show the effect of the Redis cache and of the change feed.

use std::time::Duration;

use anyhow::{Context, Result};
use kvstore_testkit::{PostgresServer, RedisServer};

use crate::{
    bench::{Bench, output_of},
    load::{
        Dialect,
        KeyWorkload::{Get, List, Put},
        LoadSample,
    },
    report,
    rounds::Contender,
    servers::{
        BenchServer,
        kvstore::{self, ServerVariables},
    },
};

const TABLE: &str = "CREATE TABLE plain (key text COLLATE \"C\" PRIMARY KEY, value bytea NOT NULL, \
    version bigint NOT NULL, updated_at timestamptz NOT NULL)";
const KEY: &str = "'key:' || lpad(:n::text, 12, '0')";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let postgres = kvstore::database_server()?;
    let cache = RedisServer::start(&[])?;
    // With a short log, the rounds pay for trimming it, as a long-running store does.
    let short_log = ("KVSTORE_CHANGES_KEPT_MB", "1");
    let nodes = [
        ("", start_node(bench, &postgres, keys, "on", &[short_log])?),
        (
            ", with the cache",
            start_node(bench, &postgres, keys, "on", &[short_log, ("REDIS_URL", &cache.url())])?,
        ),
        (", without the change feed", start_node(bench, &postgres, keys, "off", &[])?),
    ];
    let value = "x".repeat(100);
    let rows = format!(
        "INSERT INTO plain SELECT 'key:' || lpad((n - 1)::text, 12, '0'), '{value}', 1, now() \
         FROM generate_series(1, {keys}) n"
    );
    for statement in [TABLE, &rows, "VACUUM ANALYZE plain"] {
        postgres.sql("postgres", statement)?;
    }
    let select = format!("SELECT value FROM plain WHERE key = {KEY}");
    let list = format!("SELECT * FROM plain WHERE key >= {KEY} ORDER BY key LIMIT 100");
    let upsert = format!(
        "INSERT INTO plain VALUES ({KEY}, '{value}', 1, now()) ON CONFLICT (key) DO UPDATE SET \
         value = excluded.value, version = plain.version + 1, updated_at = excluded.updated_at"
    );
    let data = report::values(keys, 100);
    report::table("Workload | Data | kvstore | pgbench | kvstore ÷ pgbench");
    for (name, workload, keys, statement, variants) in [
        ("GET of 10,000 hot keys", Get, keys / 10, &select, 2),
        ("Ranges of 100 entries", List, keys, &list, 1),
        ("PUT", Put, keys, &upsert, 3),
    ] {
        let load = Dialect::Rest.load(workload, keys, 100)?;
        let nodes = nodes.iter().take(variants);
        let ours = nodes.clone().map(|(_, node)| node.contender(load.clone()));
        let contenders = std::iter::once(pgbench(bench, &postgres, statement, keys)?).chain(ours);
        let rounds = bench.compare(contenders).context(name)?;
        for (ours, (variant, _)) in (1..).zip(nodes) {
            bench.data_row(&format!("{name}{variant}"), &data, rounds.comparison(ours, 0));
        }
    }
    Ok(())
}

fn start_node(
    bench: &Bench,
    postgres: &PostgresServer,
    keys: u64,
    changes: &str,
    settings: ServerVariables,
) -> Result<BenchServer> {
    let url = postgres.create_database()?;
    kvstore::migrate(bench, &url, &["--changes", changes])?;
    let node = kvstore::on_postgres(bench, &url, 1, settings)?;
    node.fill(keys, 100)?;
    postgres.sql(&url, "VACUUM ANALYZE kv")?;
    Ok(node)
}

fn pgbench<'a>(
    bench: &'a Bench,
    postgres: &'a PostgresServer,
    statement: &str,
    keys: u64,
) -> Result<Contender<'a>> {
    let script = bench.new_dir()?.join("script.sql");
    std::fs::write(&script, format!("\\set n random(0, {keys} - 1)\n{statement};\n"))?;
    Ok(Box::new(move |time: Duration| {
        let mut command = postgres.tool("pgbench")?;
        command.args(["--no-vacuum", "--protocol=prepared", "--jobs=2", "--file"]).arg(&script);
        // pgbench can only run for whole seconds.
        if bench.is_quick {
            command.args(["--client=2", "--transactions=5"]);
        } else {
            command.args(["--client=50", &format!("--time={}", time.as_secs_f64().ceil())]);
        }
        let output = output_of(command.arg(postgres.url("postgres")))?;
        let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
        LoadSample::with_rate(rate.context("pgbench printed no rate")?.parse()?)
    }))
}
