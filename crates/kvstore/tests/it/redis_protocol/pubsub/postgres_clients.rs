//! Tests that nodes on PostgreSQL act as one server for the commands about clients.

use std::thread;

use kvstore_testkit::{PostgresOptions, PostgresServer};
use rustix::process::Signal;

use crate::{
    postgres::upgrade::serve_earlier,
    support::{
        backend::TestDatabase,
        resp_client::{LISTEN, RespClient, assert_starts_with, encode, split_command},
        running::{JSON, PRODUCTION_LIMITS, ServerProcess, eventually, kvstore},
    },
};

/// Commands whose replies or effects must cover the clients of all nodes.
const ABOUT_ALL_CLIENTS: [&str; 11] = [
    "PUBSUB NUMSUB news",
    "PUBSUB NUMPAT",
    "PUBSUB CHANNELS",
    "PUBSUB SHARDCHANNELS",
    "PUBSUB SHARDNUMSUB news",
    "CLIENT LIST",
    "CLIENT LIST TYPE pubsub",
    "CLIENT KILL TYPE pubsub",
    "CLIENT KILL ID 1",
    "CLIENT UNBLOCK 1",
    "CONFIG SET notify-keyspace-events Ex",
];

fn start_nodes<const N: usize>(database: &TestDatabase) -> [ServerProcess; N] {
    [(); N].map(|()| database.start_node(&LISTEN))
}

fn client_id(wire: &mut RespClient) -> String {
    wire.query("CLIENT ID").replace(':', "")
}

#[track_caller]
fn assert_all_succeed(wire: &mut RespClient) {
    for command in ABOUT_ALL_CLIENTS {
        let reply = wire.query(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

#[track_caller]
fn assert_refused(wire: &mut RespClient, commands: &[&str], remedy: &str) {
    for command in commands {
        let reply = wire.query(command);
        assert!(reply.starts_with("-ERR") && reply.contains(remedy), "{command}: {reply}");
    }
}

#[test]
fn pubsub_counts_the_subscribers_of_all_nodes() {
    let database = TestDatabase::create();
    let nodes: [_; 4] = start_nodes(&database);
    let mut wire = RespClient::connect(&nodes[0]);
    let _subscribers = [0, 1, 2, 2].map(|node| {
        let mut subscriber = RespClient::connect(&nodes[node]);
        subscriber.query(&format!("SUBSCRIBE news; PSUBSCRIBE all*; PSUBSCRIBE own{node}*"));
        subscriber.query(&format!("SUBSCRIBE own{node}; SSUBSCRIBE shard"));
        subscriber
    });

    let expected = [
        ("PUBSUB NUMSUB news own2 none shard news", "[news :4 own2 :2 none :0 shard :0 news :4]"),
        ("PUBSUB NUMSUB", "[]"),
        ("PUBSUB NUMPAT", ":4"),
        ("PUBSUB CHANNELS own[1]", "[own1]"),
        ("PUBSUB CHANNELS n*", "[news]"),
        ("PUBSUB SHARDCHANNELS", "[shard]"),
        ("PUBSUB SHARDNUMSUB shard", "[shard :4]"),
        ("MULTI; SET k 1; PUBSUB NUMSUB own1; EXEC", "+OK; +QUEUED; +QUEUED; [+OK [own1 :1]]"),
        ("EVAL return(redis.call('PUBSUB','NUMPAT')) 0", ":4"),
    ];
    for (command, reply) in expected {
        assert_eq!(wire.query(command), reply, "{command}");
    }

    // The last node has no connection, so the others do not know it yet.
    let response =
        nodes[3].http("POST /kv-store/v1/redis/", JSON, r#"["PUBSUB", "NUMSUB", "news"]"#);
    assert!(response.ends_with(r#"{"result":["news",4]}"#), "{response}");

    thread::scope(|scope| {
        for node in nodes.iter().cycle().take(40) {
            scope.spawn(|| {
                assert_eq!(RespClient::connect(node).query("PUBSUB NUMSUB news"), "[news :4]")
            });
        }
    });
}

#[test]
fn clients_of_another_node_can_be_listed_unblocked_and_killed() {
    let database = TestDatabase::create();
    let [first, second] = start_nodes(&database);
    let mut wire = RespClient::connect(&first);
    let mut worker = RespClient::connect(&second);
    worker.query("CLIENT SETNAME worker");
    let id = client_id(&mut worker);

    let list = wire.query("CLIENT LIST");
    assert_eq!((list.lines().count(), list.matches("name=worker").count()), (2, 1), "{list}");
    assert_starts_with(&wire.query(&format!("CLIENT LIST ID {id}")), &format!("id={id} "));

    worker.send(&encode(&[split_command("BLPOP jobs 0")])).unwrap();
    eventually("the worker is unblocked", || wire.query(&format!("CLIENT UNBLOCK {id}")) == ":1");
    assert_eq!(worker.next(), "nil");

    assert_eq!(wire.query(&format!("CLIENT KILL ID {id}")), ":1");
    assert_eq!(worker.read_to_end(), "");
    assert_eq!(wire.query("CLIENT LIST").lines().count(), 1);
}

#[test]
fn event_flags_reach_every_running_node() {
    const GET: &str = "CONFIG GET notify-keyspace-events";
    let database = TestDatabase::create();
    let [first, second, idle] = start_nodes(&database);
    let mut other = RespClient::connect(&second);
    other.query("PING");

    assert_eq!(RespClient::connect(&first).query("CONFIG SET notify-keyspace-events Ex"), "+OK");
    assert_eq!(other.query(GET), "[notify-keyspace-events xE]");
    assert_eq!(RespClient::connect(&idle).query(GET), "[notify-keyspace-events xE]");

    let [later] = start_nodes(&database);
    assert_eq!(RespClient::connect(&later).query(GET), "[notify-keyspace-events AKE]");
}

#[test]
fn requests_are_invisible_and_idle_nodes_send_none() {
    let database = TestDatabase::create();
    let [first, second] = start_nodes(&database);
    let mut wire = RespClient::connect(&first);
    let mut subscriber = RespClient::connect(&second);
    wire.query("CONFIG SET notify-keyspace-events KEA");
    subscriber.query("PSUBSCRIBE *");
    let start = crate::server::changes::cursor(&crate::server::changes::changes(&first, ""));

    assert_eq!(wire.query("PUBSUB NUMPAT; KEYS *; PUBLISH last 1"), ":1; []; :0");
    assert_eq!(subscriber.next(), "[pmessage * last 1]");
    for prefix in ["", "pubsub:", "pubsub:node-"] {
        let page =
            crate::server::changes::changes(&second, &format!("cursor={start}&prefix={prefix}"));
        assert!(!page.to_string().contains("node-"), "{page}");
    }

    let revision = || database.sql("SELECT last_value FROM kv_revision");
    let announced =
        || database.sql("SELECT min(value) FROM kv_meta WHERE name LIKE 'redis_node:%'");
    let before = revision();
    for _ in 0..2 {
        let last = announced();
        eventually("both nodes announce themselves again", || announced() != last);
    }
    assert_eq!(revision(), before);
}

#[test]
fn crashed_or_stopped_node_causes_no_error() {
    let database = TestDatabase::create();
    let flags = [&LISTEN[..], &PRODUCTION_LIMITS].concat();
    let crashed = database.start_node(&flags);
    let mut subscriber = RespClient::connect(&crashed);
    subscriber.query("SUBSCRIBE news");
    crashed.signal(Signal::KILL);

    let restarted = database.start_node(&flags);
    let mut wire = RespClient::connect(&restarted);
    assert_eq!(wire.query("PUBSUB NUMSUB news"), "[news :0]");
    assert_all_succeed(&mut wire);

    let [stopped] = start_nodes(&database);
    assert_eq!(RespClient::connect(&stopped).query("PING"), "+PONG");
    stopped.stop();
    assert_all_succeed(&mut wire);

    // A new node takes over the row of one that has stopped.
    let rows = || database.sql("SELECT count(*) FROM kv_meta WHERE name LIKE 'redis%'");
    let before = rows();
    let [last] = start_nodes(&database);
    assert_eq!(RespClient::connect(&last).query("PING"), "+PONG");
    assert_eq!(rows(), before);
}

#[test]
fn running_node_that_does_not_answer_is_not_left_out() {
    let database = TestDatabase::create();
    let node = database.start_node(&[&LISTEN[..], &PRODUCTION_LIMITS].concat());
    let mut wire = RespClient::connect(&node);
    wire.query("PING");

    // This record stays fresh for ten seconds, and names a process that keeps running.
    database.sql(
        "INSERT INTO kv_meta SELECT 'redis_node:1:' || pid, (extract(epoch FROM now()) + 20) * 1000000 \
         FROM pg_stat_activity WHERE backend_type = 'checkpointer'",
    );
    assert_starts_with(&wire.query("PUBSUB NUMPAT"), "-TRYAGAIN");
}

#[test]
fn node_without_its_connection_is_left_out_while_its_record_is_fresh() {
    let database = TestDatabase::create();
    let node = database.start_node(&[&LISTEN[..], &PRODUCTION_LIMITS].concat());
    let mut wire = RespClient::connect(&node);
    wire.query("PING");

    database.sql(
        "INSERT INTO kv_meta VALUES ('redis_node:1:999999999', (extract(epoch FROM now()) + 20) * 1000000)",
    );
    assert_eq!(wire.query("PUBSUB NUMPAT"), ":0");
}

#[test]
fn first_command_after_a_restart_of_the_database_covers_all_nodes() {
    let postgres = PostgresServer::start(PostgresOptions::default()).expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let nodes = [(); 2].map(|()| {
        let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
        command.args(["--database-url", &url]).args(LISTEN);
        ServerProcess::start_command(command)
    });
    let [mut wire, mut subscriber] = nodes.each_ref().map(RespClient::connect);
    subscriber.query("SUBSCRIBE news");
    assert_eq!(wire.query("PUBSUB NUMSUB news"), "[news :1]");

    for _ in 0..3 {
        postgres.restart().expect("PostgreSQL restarts");
        eventually("the node reaches the database", || wire.query("SET k 1") == "+OK");
        assert_eq!(wire.query("PUBSUB NUMSUB news"), "[news :1]");
    }
}

#[test]
fn commands_are_refused_without_a_feed_while_another_node_has_clients() {
    let database = TestDatabase::create();
    database.turn_changes("off");
    let [first, second] = start_nodes(&database);
    let mut wire = RespClient::connect(&first);
    assert_eq!(wire.query("PUBSUB NUMSUB news"), "[news :0]");

    let mut other = RespClient::connect(&second);
    other.query("PING");
    assert_refused(&mut wire, &ABOUT_ALL_CLIENTS[..10], "turn the change feed on");
    let id = client_id(&mut wire);
    assert_starts_with(&wire.query(&format!("CLIENT LIST ID {id}")), "id=");

    drop(other);
    eventually("the other node has no clients", || wire.query("PUBSUB NUMPAT") == ":0");
}

mod upgrade {
    use super::*;

    #[test]
    #[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
    fn both_versions_refuse_until_the_earlier_node_has_stopped() {
        let database = TestDatabase::create();
        let earlier = ServerProcess::start_command(serve_earlier(&database.url));
        let [node] = start_nodes(&database);
        let mut wires = [&earlier, &node].map(RespClient::connect);
        for wire in &mut wires {
            wire.query("PING");
        }

        for wire in &mut wires {
            assert_refused(wire, &ABOUT_ALL_CLIENTS, "another node");
            assert_eq!(wire.query("CONFIG SET notify-keyspace-events KEA"), "+OK");
        }

        let [earlier_wire, mut wire] = wires;
        drop(earlier_wire);
        earlier.stop();
        assert_all_succeed(&mut wire);
    }
}
