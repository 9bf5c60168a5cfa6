//! Compares a PostgreSQL node with pgbench, which sends the statements that an application would
//! use without kvstore. It also compares nodes with and without the Redis cache.

use std::time::Duration;

use anyhow::{Context, Result};
use kvstore_testkit::{PostgresServer, RedisServer};

use crate::{
    bench::{Bench, output_of},
    load::{
        Dialect,
        KeyWorkload::{Batch, Get, List, Mix, Put},
        LoadSample, RunLimit,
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
    let node = start_node(bench, &postgres, keys, &[])?;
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
    report::table("Workload | kvstore | pgbench | kvstore ÷ pgbench");
    for (name, workload, keys, statement) in [
        ("GET, random keys", Get, keys, Some(&select)),
        ("Listing of 100 entries", List, keys, Some(&list)),
        ("PUT, random keys", Put, keys, Some(&upsert)),
        ("PUT, one hot key", Put, 1, Some(&upsert)),
        ("Items in batch writes", Batch(bench.count(1_000)), keys, None),
    ] {
        let mut contenders = vec![node.contender(Dialect::Rest.load(workload, keys, 100)?)];
        contenders.extend(statement.map(|sql| pgbench(bench, &postgres, sql, keys)).transpose()?);
        bench.compare(contenders).context(name)?.print(name);
    }
    drop(node);
    compare_cache(bench, &postgres, keys)
}

fn compare_cache(bench: &Bench, postgres: &PostgresServer, keys: u64) -> Result<()> {
    let cache = RedisServer::start(&[])?;
    let cached = start_node(bench, postgres, keys, &[("REDIS_URL", &cache.url())])?;
    let uncached = start_node(bench, postgres, keys, &[])?;
    let hot_keys = keys / 10;
    cached.run(&mut Dialect::Rest.load(Get, hot_keys, 100)?, RunLimit::Count(hot_keys * 10))?;
    report::table("Workload | With the cache | With ÷ without");
    for (name, workload, keys) in [
        ("GET, 10,000 cached keys", Get, hot_keys),
        ("95% GET, 5% PUT", Mix(19), keys),
        ("PUT, random keys", Put, keys),
    ] {
        let load = Dialect::Rest.load(workload, keys, 100)?;
        let rounds = bench.compare([cached.contender(load.clone()), uncached.contender(load)])?;
        report::row(name, &[rounds.rate(0), rounds.ratio(1)]);
    }
    Ok(())
}

fn start_node(
    bench: &Bench,
    postgres: &PostgresServer,
    keys: u64,
    settings: ServerVariables,
) -> Result<BenchServer> {
    let url = postgres.create_database()?;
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
