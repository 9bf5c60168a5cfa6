//! Tests starting, stopping, killing and cleaning up PostgreSQL and Redis.

use std::path::Path;

use kvstore_testkit::{PostgresOptions, PostgresServer, RedisServer, SyncMode};

fn is_running(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[test]
fn postgres_keeps_committed_data_when_killed() {
    let settings = vec![("max_connections".into(), "20".into())];
    let options =
        PostgresOptions { sync_mode: SyncMode::On, settings, ..PostgresOptions::default() };
    let postgres = PostgresServer::start(options).expect("a cluster");
    let url = postgres.create_database().expect("a database");
    let name = url.rsplit('/').next().expect("a name");
    postgres.sql(name, "CREATE TABLE t AS SELECT 42 AS x").expect("a table");
    for round in 0..3 {
        if round == 1 { postgres.stop() } else { postgres.kill() }.expect("the server stops");
        assert!(
            postgres.sql(name, "SELECT 1").is_err(),
            "the server still responds after it was stopped in round {round}"
        );
        postgres.restart().expect("the server restarts");
        assert_eq!(
            postgres.sql(name, "SELECT x FROM t").expect("a result"),
            "42",
            "in round {round}"
        );
    }
    assert_eq!(postgres.sql(name, "SHOW max_connections").expect("a result"), "20");
    let (pid, dir) =
        (postgres.pid().expect("the server is running"), postgres.socket_dir().to_owned());
    drop(postgres);
    assert!(
        !is_running(pid) && !dir.exists(),
        "process {pid} or {} was left behind",
        dir.display()
    );
}

#[test]
fn each_database_is_distinct() {
    let postgres = PostgresServer::shared().expect("a cluster");
    assert_ne!(
        postgres.create_database().expect("a database"),
        postgres.create_database().expect("another")
    );
}

#[test]
fn redis_restarts_on_the_same_port() {
    let redis = RedisServer::start(&["--maxmemory", "10mb"]).expect("a server");
    for round in 0..2 {
        if round == 0 { redis.kill() } else { redis.stop() }.expect("the server stops");
        assert!(
            std::net::TcpStream::connect(("127.0.0.1", redis.port())).is_err(),
            "the server still responds after it was stopped in round {round}"
        );
        redis.restart().expect("the server restarts");
    }
}
