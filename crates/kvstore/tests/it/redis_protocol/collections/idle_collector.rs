//! Tests that the garbage collectors do not reread an idle store, and still notice every change.

use kvstore_testkit::{PostgresOptions, PostgresServer};

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::{DELETED_PARTS, PAGED_LENGTH, add, flags, metric, succeed},
    resp_client::RespClient,
    running::{ServerProcess, eventually, kvstore},
};

test_each_backend!(expiry_is_noticed_without_a_write);

const LISTS: usize = 50;

/// Creates paged lists and keys with long names.
fn create_lists_and_names(wire: &mut RespClient) {
    for number in 0..LISTS {
        succeed(wire, &add("list", &format!("own-list:{number}"), 0..PAGED_LENGTH));
        succeed(wire, &format!("SET own-name:{number}:{} 1", "n".repeat(2_000)));
    }
}

/// Gives the collectors many opportunities to run, without a read or a write.
fn stay_idle(wire: &mut RespClient, seconds: u32) {
    assert_eq!(wire.query(&format!("BLPOP nothing {seconds}")), "nil");
}

#[test]
fn background_jobs_stay_out_of_the_hit_rate() {
    let (server, _storage) = Backend::Embedded.start(&flags("10"));
    let mut wire = RespClient::connect(&server);
    create_lists_and_names(&mut wire);
    let counters = ["kvstore_entry_cache_hits_total", "kvstore_entry_cache_misses_total"];
    let reads = || counters.map(|name| metric(&server, name));

    // Each of these writes causes another round. Tokens are reloaded during this time too.
    let before = reads();
    let mut writes = 0;
    let started = std::time::Instant::now();
    eventually("the tokens have been reloaded", || {
        writes += 1;
        succeed(&mut wire, &format!("SET other {writes}"));
        started.elapsed().as_secs() >= 2
    });
    assert_eq!(reads(), before);
}

#[test]
fn idle_node_on_postgres_stops_reading_heads() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    postgres
        .sql("postgres", "ALTER DATABASE postgres SET log_statement = 'all'")
        .expect("a setting");
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--storage", "postgres"]);
    command.args(["--database-url", &postgres.url("postgres")]).args(flags("50"));
    let server = ServerProcess::start_command(command);
    let mut wire = RespClient::connect(&server);
    create_lists_and_names(&mut wire);

    let statements = |key: &str| {
        let log = std::fs::read(postgres.log()).expect("the log");
        let is_ours = |line: &&str| line.contains("$1 = ") && line.contains(key);
        String::from_utf8_lossy(&log).lines().filter(is_ours).count()
    };
    let counts = || ["own-list:", "own-name:"].map(statements);

    // A round needs one statement for all keys, and the intervals between the rounds double.
    let before = counts();
    stay_idle(&mut wire, 3);
    for (after, before) in counts().into_iter().zip(before) {
        assert!((1..=12).contains(&(after - before)), "{} statements", after - before);
    }
}

fn expiry_is_noticed_without_a_write(backend: Backend) {
    let (server, _storage) = backend.start(&flags("10"));
    let mut wire = RespClient::connect(&server);
    for key in ["sample", "early", "late"] {
        succeed(&mut wire, &add("list", key, 0..PAGED_LENGTH));
    }
    succeed(&mut wire, "DEL sample");
    eventually("the first tree is deleted", || {
        metric(&server, DELETED_PARTS) > 0 && metric(&server, "kvstore_collector_backlog") == 0
    });
    let parts_per_tree = metric(&server, DELETED_PARTS);

    succeed(&mut wire, "PEXPIRE early 500; PEXPIRE late 1500");
    eventually("all trees are deleted", || metric(&server, DELETED_PARTS) == 3 * parts_per_tree);
}
