//! Runs unmodified client libraries and frameworks from PyPI, npm and Debian against the server.
//! `tests/redis_programs/` contains their tests and the pinned PyPI and npm versions. The Ruby and
//! PHP libraries are Debian 12's packages, such as Rails 6.1, Symfony 5.4 and Laravel 8.

use std::{path::Path, process::Command};

use kvstore_testkit::installed_packages;

use crate::support::{
    backend::{Backend, TestDatabase},
    resp_client::{LISTEN, RespClient, port, start},
    running::{ServerProcess, expect_exit, kvstore, run},
};

/// Runs a shell script, in the directory of `packages` if it needs any. `$0` is the directory that
/// contains the programs' tests.
fn run_script(packages: Option<&str>, server: &ServerProcess, script: &str) {
    let empty = tempfile::tempdir().expect("a directory");
    let dir = packages.map(|name| installed_packages(name).expect("packages"));
    let mut command = Command::new("bash");
    command
        .args(["-ec", script])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis_programs"))
        .current_dir(dir.as_deref().unwrap_or(empty.path()));
    command.env("REDIS_URL", format!("redis://127.0.0.1:{}", port(server)));
    expect_exit(&run(command, b""), 0);
}

#[test]
fn programs_from_pypi_run_unchanged() {
    let (server, _dir) = start(&[]);
    let script = r#"bin/python "$0/test_programs.py""#;
    run_script(Some("redis-python"), &server, script);
    server.stop();

    // Celery waits for its results with `SUBSCRIBE`, which depends on the backend's change feed.
    let (server, _storage) = Backend::Postgres.start(&LISTEN);
    let script = r#"bin/python "$0/test_programs.py" Programs.test_celery_results"#;
    run_script(Some("redis-python"), &server, script);
    server.stop();
}

#[test]
fn programs_from_npm_run_unchanged() {
    let (server, _dir) = start(&[]);
    let script = r#"cp "$0"/programs.test.mjs .
        node --test programs.test.mjs"#;
    run_script(Some("redis-node"), &server, script);
    assert!(
        server.http_get("/kv-store/v1/kv/?prefix=db1:sess:").contains("visits"),
        "the Express session should be visible over HTTP"
    );
    server.stop();

    // These tests publish and subscribe, which depends on the backend's change feed.
    let (server, _storage) = Backend::Postgres.start(&LISTEN);
    let script = "node --test --test-name-pattern 'node-redis with RESP' programs.test.mjs";
    run_script(Some("redis-node"), &server, script);
    server.stop();
}

#[test]
fn upstash_libraries_run_with_only_a_url_and_a_token() {
    let python = ("upstash-python", r#"bin/python "$0/test_upstash.py""#);
    let node = ("upstash-node", r#"cp "$0/upstash.test.mjs" .; node --test upstash.test.mjs"#);
    let (dir, database) = (tempfile::tempdir().expect("a directory"), TestDatabase::create());
    let mut embedded = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    embedded.arg(dir.path().join("data"));
    for mut serve in [embedded, database.serve_command(&[])] {
        serve.env("KVSTORE_TOKEN", "first-secret");
        let server = ServerProcess::start_command(serve);
        for (packages, script) in [python, node] {
            let mut command = Command::new("bash");
            command
                .args(["-ec", script, concat!(env!("CARGO_MANIFEST_DIR"), "/tests/upstash")])
                .current_dir(installed_packages(packages).expect("packages"))
                .env("UPSTASH_REDIS_REST_URL", format!("{}/kv-store/v1/redis", server.url))
                .env("UPSTASH_REDIS_REST_TOKEN", "first-secret");
            expect_exit(&run(command, b""), 0);
        }
        server.stop();
    }
}

#[test]
fn programs_in_php_run_unchanged() {
    let (server, _dir) = start(&[]);
    run_script(None, &server, r#"php -l "$0/programs.php"; php "$0/programs.php""#);
    server.stop();
}

#[test]
fn symfony_saves_no_tags_in_a_cache_that_could_evict_them() {
    let (server, _dir) = start(&["--cache-prefix", "db1:"]);
    run_script(None, &server, r#"php "$0/symfony_tags.php""#);
}

#[test]
fn socket_io_runs_on_two_postgres_nodes() {
    let database = TestDatabase::create();
    let [first, second] = [(); 2].map(|()| database.start_node(&LISTEN));
    let script = format!(
        r#"cp "$0/two_nodes.test.mjs" .; OTHER_REDIS_URL=redis://127.0.0.1:{} node --test --test-force-exit two_nodes.test.mjs"#,
        port(&second)
    );
    run_script(Some("redis-node"), &first, &script);
}

#[test]
fn rails_cache_runs_unchanged() {
    // This server protects database 0, which the cache uses and clears.
    let (server, _dir) = crate::redis_protocol::flush::start(&[], None);
    run_script(
        None,
        &server,
        r#"test -z "$(/usr/bin/ruby -wc "$0/rails_cache.rb" 2>&1 >/dev/null)"; /usr/bin/ruby "$0/rails_cache.rb""#,
    );
    server.stop();
}

#[test]
fn redis_benchmark_runs_without_an_error() {
    let (server, _dir) = start(&[]);
    let mut benchmark = kvstore_testkit::program("redis-benchmark");
    benchmark
        .args(["-h", "127.0.0.1", "-p", &port(&server).to_string()])
        .args("-q -n 1600 -c 10 -P 16 -t ping,set,get,incr,mset,hset".split(' '));
    let output = run(benchmark, b"");
    assert_eq!(expect_exit(&output, 0).matches("requests per second").count(), 7);
    assert_eq!(crate::support::running::text(&output.stderr), "");
    let counted: u64 =
        RespClient::connect(&server).query("GET counter:__rand_int__").parse().expect("a number");
    assert!(counted >= 1_600, "{counted} increments");
}

/// Sends the kinds of commands that frameworks in other languages use.
#[test]
fn rails_aspnet_spring_and_php_commands_are_supported() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    assert_eq!(
        wire.query("SET r v PX 60500 NX; INCRBY n 2; EXPIRE n 60 NX; GETDEL r; UNLINK n"),
        "+OK; :2; :1; v; :1"
    );
    assert_eq!(
        wire.query("MULTI; HSET c absexp -1 data x; EXPIRE c 60; EXEC; HMGET c absexp data"),
        "+OK; +QUEUED; +QUEUED; [:2 :1]; [-1 x]"
    );
    assert_eq!(
        wire.query("HMSET s a 1; PEXPIREAT s 4102444800001; RENAME s t; HGETALL t; PEXPIRETIME t"),
        "+OK; :1; +OK; [a 1]; :4102444800001"
    );
    let flush_group = "local cursor, deleted = '0', 0 repeat local page = redis.call('SCAN', \
        cursor, 'MATCH', 'wp:*') cursor = page[1] for _, key in ipairs(page[2]) do deleted = \
        deleted + redis.call('DEL', key) end until cursor == '0' return deleted";
    wire.query(
        &(0..2_500).map(|number| format!("SET wp:{number} v")).collect::<Vec<_>>().join("; "),
    );
    assert_eq!((wire.eval(flush_group), wire.query("DBSIZE")), (":2500".into(), ":2".into()));
}

#[test]
fn first_example_in_the_manual_prints_the_documented_output() {
    let (server, _dir) = start(&[]);
    let page = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/redis.md"),
    )
    .expect("the page");
    let block = |fence: &str| {
        page.split(fence).nth(1).and_then(|rest| rest.split("```").next()).expect("a block")
    };
    let script = block("```sh\n")
        .replace("6379", &port(&server).to_string())
        .replace("http://127.0.0.1:8000", &server.url);
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]);
    assert_eq!(expect_exit(&run(shell, b""), 0), block("```text\n"));
}
