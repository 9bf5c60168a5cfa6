//! Tests that the `reserve` permission covers every kind of write, but only by its token. A floor
//! above the size of the disk simulates a full disk.

use crate::{
    redis_protocol::access::{ROOT_TOKEN, authenticate, run_token_command},
    support::{
        cluster_nodes::TestCluster,
        resp_client::{LISTEN, RespClient},
        running::{JSON, ServerProcess, eventually},
    },
};

const ENVIRONMENT: [(&str, &str); 2] =
    [("KVSTORE_TOKEN", ROOT_TOKEN), ("KVSTORE_FREE_SPACE_FLOOR_MB", "1000000000")];

/// `@` stands for a new key.
const COMMANDS: [&str; 7] = [
    "SET @ v",
    "SET @ v; SET @2 v",
    "INCR @",
    "RPUSH @ a; HSET @2 a b",
    "XADD @ * a b",
    "MULTI; RPUSH @ a; SET @2 v; EXEC",
    "EVAL redis.call('rpush',KEYS[1],1) 1 @",
];
const REQUESTS: [(&str, &str); 5] = [
    ("PUT /kv-store/v1/kv/@/", r#"{"value": "v"}"#),
    ("PATCH /kv-store/v1/kv/@/", r#"{"increment": 1}"#),
    ("POST /kv-store/v1/kv/batch/", r#"{"items": [{"key": "@", "value": "v"}]}"#),
    ("POST /kv-store/v1/elements/@/", r#"{"type": "list", "elements": ["a"]}"#),
    ("POST /kv-store/v1/redis/", r#"["RPUSH", "@", "a"]"#),
];

fn request(server: &ServerProcess, token: &str, target: &str, body: &str) -> String {
    server.http(target, &format!("Authorization: Bearer {token}\r\n{JSON}"), body)
}

fn check_permission(servers: &[ServerProcess]) {
    let first = servers.first().expect("a server");
    let worker = run_token_command(first, "create worker --grant read,write --grant reserve=jobs:");
    let producer = run_token_command(first, "create producer --rights read,write");
    let mut numbers = 0..;
    for server in servers {
        eventually("the node knows the tokens", || {
            RespClient::connect(server)
                .try_query(&format!("AUTH {producer}"))
                .is_ok_and(|reply| reply == "+OK")
        });
        for (token, prefix, is_accepted) in [
            (&*worker, "jobs:", true),
            (&worker, "other:", false),
            (&producer, "jobs:", false),
            (ROOT_TOKEN, "jobs:", false),
        ] {
            let mut keys = numbers.by_ref().map(|number| format!("{prefix}{number}:"));
            for (command, key) in COMMANDS.iter().zip(&mut keys) {
                let reply = authenticate(server, token).query(&command.replace('@', &key));
                let is_expected = if is_accepted {
                    !format!(" {reply}").contains(" -")
                } else {
                    reply.contains("-OOM")
                };
                assert!(is_expected, "{command} on {key}: {reply}");
            }
            for ((target, body), key) in REQUESTS.iter().zip(keys) {
                let response =
                    request(server, token, &target.replace('@', &key), &body.replace('@', &key));
                let status = if is_accepted { "HTTP/1.1 20" } else { "HTTP/1.1 507" };
                assert!(response.starts_with(status), "{target} on {key}: {response}");
            }
        }
        // A producer gains nothing from sharing a commit with workers, and they lose nothing.
        std::thread::scope(|scope| {
            for (token, expected) in [(&worker, ":"), (&producer, "-OOM")].repeat(3) {
                let mut wire = authenticate(server, token);
                scope.spawn(move || {
                    (0..20).for_each(|_| {
                        assert!(wire.query("RPUSH jobs:shared a").starts_with(expected))
                    })
                });
            }
        });
    }
}

#[test]
fn applies_to_its_token_and_prefix_on_a_single_node() {
    let dir = tempfile::tempdir().unwrap();
    check_permission(&[ServerProcess::start_with(dir.path(), &LISTEN, &ENVIRONMENT)]);
}

#[test]
fn applies_through_every_node_of_a_cluster() {
    let (layout, all) = (TestCluster::new(3), [0, 1, 2]);
    let start = |node| {
        let mut command = layout.command(node, &all);
        command.args(LISTEN).envs(ENVIRONMENT);
        ServerProcess::start_command(command)
    };
    let create = |server: &ServerProcess| {
        request(
            server,
            ROOT_TOKEN,
            "POST /kv-store/v1/tokens/",
            r#"{"name": "a", "rights": ["reserve"]}"#,
        )
    };
    let servers = all.map(start);
    eventually("the cluster accepts a token", || create(&servers[0]).starts_with("HTTP/1.1 201"));
    check_permission(&servers);
}
