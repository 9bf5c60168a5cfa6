//! Counts the SQL statements of commands with many members or keys.

use kvstore_testkit::{PostgresOptions, PostgresServer};

use crate::{
    redis_protocol::backends::serve_postgres,
    support::{
        collections::{add, element, succeed},
        resp_client::RespClient,
    },
};

#[test]
fn statements_do_not_grow_with_each_member() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    postgres
        .sql("postgres", "ALTER DATABASE postgres SET log_statement = 'all'")
        .expect("a setting");
    let server = serve_postgres(&postgres.url("postgres"));
    let mut wire = RespClient::connect(&server);
    // Only statements with one of the command's keys count, because background jobs also run.
    let statements = || {
        let log = std::fs::read(postgres.log()).expect("the log");
        let is_ours = |line: &&str| {
            line.contains("$1 = ")
                && ["kv-part:t", "own-", "element-"].iter().any(|key| line.contains(key))
        };
        String::from_utf8_lossy(&log).lines().filter(is_ours).count()
    };
    let members: Vec<_> = (0..2_000).step_by(2).map(element).collect();
    let all = members.join(" ");
    let mut commands = Vec::new();
    for kind in ["set", "zset", "hash"] {
        commands.extend(
            [0..1_000, 1_000..2_000, 500..1_500]
                .map(|range| add(kind, &format!("own-{kind}"), range)),
        );
    }
    for command in ["SISMEMBER own-set", "ZINCRBY own-zset 1", "HGET own-hash"] {
        commands.push(
            members
                .iter()
                .take(200)
                .map(|member| format!("{command} {member}"))
                .collect::<Vec<_>>()
                .join("; "),
        );
    }
    commands.extend(
        [
            "SMISMEMBER own-set",
            "ZMSCORE own-zset",
            "HMGET own-hash",
            "SREM own-set",
            "ZREM own-zset",
            "HDEL own-hash",
            "WATCH",
        ]
        .map(|command| format!("{command} {all}")),
    );
    for command in commands {
        let before = statements();
        succeed(&mut wire, &command);
        let count = statements() - before;
        let limit = if command.starts_with("SADD") { 15 } else { 100 };
        assert!((1..=limit).contains(&count), "{count} statements for {command:.40}");
    }
}
