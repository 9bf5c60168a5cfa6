//! Tests the tools that find large keys and slow clients, and those that act on them.

use serde_json::{Value, json};

use crate::{
    redis_protocol::collections::nodes::{on_a_cluster, on_postgres},
    support::{
        collections::{PAGED_LENGTH, add, block, create_all, element, flags, http, succeed},
        resp_client::{LISTEN, RespClient, assert_starts_with, encode, split_command, start},
        running::{ServerProcess, eventually, expect_exit},
    },
};

const ROOT: &str = "the-root-token-of-this-test";

#[track_caller]
pub(crate) fn cli(server: &ServerProcess, line: &str, code: i32) -> String {
    let output = server.client(&line.split(' ').collect::<Vec<_>>(), b"");
    expect_exit(&output, code) + &*String::from_utf8_lossy(&output.stderr)
}

/// Runs a command, and returns the fields of its JSON output that `pointers` lists.
#[track_caller]
pub(crate) fn fields(server: &ServerProcess, line: &str, pointers: &str) -> Value {
    let output = server.client(&line.split(' ').chain(["-o", "json"]).collect::<Vec<_>>(), b"");
    expect_exit(&output, 0);
    let json: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    pointers.split(' ').map(|pointer| json.pointer(pointer).cloned()).collect()
}

#[test]
fn tools_work_on_a_single_node() {
    let (server, _dir) = start(&flags("200")[LISTEN.len()..]);
    usage_counts_values_elements_and_ttls(&[&server]);
    clients_are_unblocked_and_killed(&[&server]);
}

#[test]
fn consumer_groups_are_measured_on_a_single_node() {
    let (server, _dir) = start(&[]);
    consumer_groups_are_measured(&[&server]);
}

#[test]
fn longer_collections_do_not_hide_a_queue() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    // The folders `a:` and `z:` are on different pages.
    wire.fill((0..10_000).map(|number| format!("many:{number}")));
    let create = |wire: &mut RespClient, kind: &str, length: usize| {
        for (number, folder) in (0..22).zip(["a", "z"].iter().cycle()) {
            succeed(wire, &add(kind, &format!("{folder}:{kind}:{length}:{number}"), 0..length));
        }
    };
    let ranked = |ranking: &str, kind: &str| -> Vec<Value> {
        let found = fields(&server, "usage", ranking);
        let keys = found[0].as_array().expect(ranking).iter();
        keys.filter(|key| key["type"] == kind).map(|key| key["key"].clone()).collect()
    };
    create(&mut wire, "set", 200);
    for (kind, queue) in [("list", "a:jobs"), ("zset", "z:delayed"), ("stream", "a:events")] {
        succeed(&mut wire, &add(kind, queue, 0..100));
        assert_eq!(ranked("/longest", kind), [queue]);
        create(&mut wire, kind, 110);
        succeed(&mut wire, &add(kind, queue, 100..101));
        create(&mut wire, kind, 1);
        let active = ranked("/active", kind);
        assert_eq!((ranked("/longest", kind).len(), active.len()), (10, 10));
        assert_eq!(active[0], queue);
        assert!(cli(&server, "usage", 0).contains(queue));
    }
}

#[test]
fn tools_work_on_cluster_nodes() {
    on_a_cluster(&[
        usage_counts_values_elements_and_ttls,
        clients_are_unblocked_and_killed,
        consumer_groups_are_measured,
    ]);
}

#[test]
fn tools_work_on_postgres_nodes() {
    on_postgres(&[usage_counts_values_elements_and_ttls, consumer_groups_are_measured]);
}

fn usage_counts_values_elements_and_ttls(nodes: &[&ServerProcess]) {
    let server = nodes.last().expect("a node");
    let mut wire = RespClient::connect(server);
    wire.fill((0..10_050).map(|number| format!("many:{number}:x")));
    create_all(&mut wire, "c/");
    succeed(&mut wire, &add("list", "c/list", PAGED_LENGTH..500));
    succeed(&mut wire, "SETRANGE up:1 999999 x; SET up:2 x EX 90000; SET loose x");
    let list_bytes = 500 * element(0).len();
    assert_eq!(
        fields(server, "usage", "/keys /folders/0 /folders/1/keys /largest/0/key /longest/0"),
        json!([
            10_058,
            {"prefix": "up:", "keys": 2, "bytes": 1_000_009, "keys_without_ttl": 1},
            10_050,
            "up:1",
            {"key": "c/list", "type": "list", "bytes": list_bytes + 6, "length": 500},
        ])
    );
    assert_eq!(
        fields(server, "usage --prefix many: --limit 1", "/keys /folders/0/prefix /folders/1"),
        json!([10_050, "many:10000:", null])
    );
    for (key, element_bytes) in [("c/set", 24), ("c/zset", 24 + 8), ("c/hash", 2 * 24)] {
        assert_eq!(
            fields(server, &format!("usage -p {key}"), "/bytes"),
            json!([key.len() + PAGED_LENGTH * element_bytes])
        );
    }
    assert!(cli(server, "usage", 0).contains("(other keys)"));
    let listing = server.http_get("/kv-store/v1/kv/?prefix=c/list&preview=1");
    assert!(listing.contains(&format!("\"size\":{list_bytes},")), "{listing}");

    assert!(cli(server, "expire --prefix up: 1h", 2).contains("--yes"));
    for (options, changed, without_ttl) in
        [("up: --if-no-ttl 1h", 1, 10_056), ("c/ 1h", 5, 10_051), ("up: never", 2, 10_053)]
    {
        assert_eq!(
            fields(server, &format!("expire -y --prefix {options}"), "/changed"),
            json!([changed])
        );
        assert_eq!(fields(server, "usage", "/keys_without_ttl"), json!([without_ttl]));
    }
    cli(server, "expire loose -o json 1h", 0);
    assert_eq!(wire.query("LLEN c/list; HLEN c/hash"), format!(":500; :{PAGED_LENGTH}"));
}

fn consumer_groups_are_measured(nodes: &[&ServerProcess]) {
    let server = nodes.last().expect("a node");
    let mut wire = RespClient::connect(server);
    succeed(&mut wire, &add("stream", "g:capped", 0..300));
    for group in ["a", "b"] {
        succeed(&mut wire, &format!("XGROUP CREATE g:capped {group} 0"));
        // The server may deliver a backlog in pieces.
        let read = format!("XREADGROUP GROUP {group} worker STREAMS g:capped >");
        eventually("all entries are pending", || succeed(&mut wire, &read).contains(&element(299)));
    }
    for (command, pending, bytes) in [
        ("XTRIM g:capped MAXLEN 1", json!(600), 30_000..40_000),
        ("XGROUP DESTROY g:capped a", json!(300), 15_000..20_000),
        ("XGROUP DELCONSUMER g:capped b worker", json!(0), 1..1_000),
        ("XGROUP DESTROY g:capped b", json!(null), 1..1_000),
    ] {
        succeed(&mut wire, command);
        assert_eq!(fields(server, "usage -p g:", "/longest/0/pending"), json!([pending]));
        let usage = fields(server, "usage -p g:", "/bytes").to_string();
        for size in [usage, wire.query("MEMORY USAGE g:capped")] {
            let size: u64 = size.trim_matches(['[', ']', ':']).parse().expect("a size");
            assert!(bytes.contains(&size), "{size} bytes after {command}");
        }
    }
    // This many groups end a page early, which must neither skip nor repeat a key.
    let create = |number| format!("XGROUP CREATE g:{number} a 0 MKSTREAM; SET g:{number}x 1");
    succeed(&mut wire, &(0..300).map(create).collect::<Vec<_>>().join("; "));
    assert_eq!(fields(server, "usage -p g:", "/keys"), json!([601]));
}

fn clients_are_unblocked_and_killed(nodes: &[&ServerProcess]) {
    let mut admin = RespClient::connect(nodes.first().expect("a node"));
    let connect = || {
        let mut wire = RespClient::connect(nodes.last().expect("a node"));
        (wire.query("CLIENT ID").replace(':', ""), wire)
    };
    let ((id, mut worker), (own_id, mut observer)) = (connect(), connect());
    assert_eq!(admin.query(&format!("CLIENT UNBLOCK {id}")), ":0");
    let timed_out = worker.query("RESET; BLPOP jobs 0.01").replace("+RESET; ", "");
    for (reason, reply) in [("TIMEOUT", &*timed_out), ("ERROR", "-UNBLOCKED")] {
        worker = block(worker, &mut observer, "BLPOP jobs 0");
        let line = admin.query(&format!("CLIENT LIST ID {id}"));
        assert!(line.contains(" idle=") && line.contains(" flags=b db=0 cmd=blpop "), "{line}");
        assert_eq!(admin.query(&format!("CLIENT UNBLOCK {id} {reason}")), ":1");
        assert_starts_with(&worker.next(), reply);
    }
    worker = block(worker, &mut observer, "BLPOP jobs 0");
    assert_eq!(admin.query(&format!("CLIENT KILL ID {id}; CLIENT KILL ID {id}")), ":1; :0");
    assert_eq!(worker.read_to_end(), "");
    assert_eq!(
        admin.query("RPUSH jobs 1; LLEN jobs; CLIENT KILL nobody"),
        ":1; :1; -ERR No such client"
    );

    let (id, mut deaf) = connect();
    succeed(&mut deaf, "SETRANGE large 999999 x");
    deaf.send(&encode(&vec![split_command("GET large"); 30])).expect("sent");
    eventually("the replies have started", || deaf.has_reply());
    assert_eq!(admin.query(&format!("CLIENT KILL ID {id}")), ":1");
    let remaining = format!("connected_clients:{}\r", if nodes.len() == 1 { 2 } else { 1 });
    eventually(&remaining, || observer.query("INFO clients").contains(&remaining));

    assert_eq!(
        observer.query(&format!("CLIENT KILL ID {own_id}; CLIENT KILL ID {own_id} SKIPME no")),
        ":0; :1"
    );
    assert_eq!(observer.read_to_end(), "");
}

#[test]
fn slow_log_is_bounded_and_covers_both_protocols_without_values() {
    let (server, _dir) = start(&["--slow-log-ms", "0"]);
    let newest =
        || fields(&server, "slowlog", "/entries/0/protocol /entries/0/operation /entries/0/key");
    http(&server, "PUT", "kv/a%20b/", r#"{"value":"secret"}"#);
    assert_eq!(newest(), json!(["http", "put_value", "a b"]));
    for (line, operation, key) in [
        ("put k secret", "put_value", "k"),
        ("list p", "read_range", "p"),
        ("redis RPUSH l secret", "rpush", "l"),
    ] {
        cli(&server, line, 0);
        assert_eq!(newest(), json!(["http", operation, key]));
    }
    for (path, body, operation, key) in [
        ("kv/batch/", r#"{"items":[{"key":"b","value":"secret"}]}"#, "batch", "b"),
        ("read/", r#"{"keys":["r","b"]}"#, "read_many", "r"),
    ] {
        http(&server, "POST", path, body);
        // A usage scan is not logged.
        cli(&server, "usage", 0);
        assert_eq!(newest(), json!(["http", operation, key]));
    }
    http(&server, "POST", "redis/pipeline/", r#"[["SELECT",1],["INCR","n"],["SELECT",3]]"#);
    assert_eq!(newest(), json!(["http", "incr", "db1:n"]));
    let mut wire = RespClient::connect(&server);
    for command in ["CLIENT SETNAME worker", "AUTH secret", "secret", "SELECT 2", "SET k secret"] {
        wire.query(command);
    }
    let log = wire.query("SLOWLOG GET -1");
    assert!(log.contains("[set db2:k (protocol=redis token=- commands=1)] 127.0.0.1:"), "{log}");
    assert!(log.contains(" worker]") && !log.contains("secret"), "{log}");
    (0..130).for_each(|_| drop(wire.query("PING")));
    assert_eq!(
        wire.query(
            "SLOWLOG LEN; CONFIG SET slowlog-log-slower-than -1; SLOWLOG RESET; SLOWLOG LEN"
        ),
        ":128; +OK; +OK; :0"
    );
    let info = wire.query("INFO all");
    for field in ["cmdstat_ping:calls=130,", "used_cpu_sys:", "maxclients:", "total_system_memory:"]
    {
        assert!(info.contains(field), "{info}");
    }
}

#[test]
fn token_sees_only_its_own_usage_and_needs_admin_for_the_rest() {
    let (server, _dir) = start(&["--token", ROOT, "--slow-log-ms", "0"]);
    let line = format!(
        "token create app --rights read,write --prefix a: --prefix a:1 --prefix c: --prefix d: --token {ROOT}"
    );
    let output = server.client(&line.split(' ').collect::<Vec<_>>(), b"");
    let token = str::from_utf8(&output.stdout).unwrap().trim();
    let [mut root, mut app] = [ROOT, token].map(|token| {
        let mut wire = RespClient::connect(&server);
        succeed(&mut wire, &format!("AUTH {token}"));
        wire
    });
    succeed(&mut root, "MSET a:1 x a:2 x b:1 x d:1 x");
    assert_eq!(
        fields(
            &server,
            &format!("usage --token {token}"),
            "/keys /folders/0/prefix /folders/1/prefix"
        ),
        json!([3, "a:", "d:"])
    );
    for command in [
        "SLOWLOG GET",
        "CLIENT KILL TYPE normal",
        "CLIENT UNBLOCK 1",
        "CONFIG SET slowlog-log-slower-than 1",
    ] {
        assert_starts_with(&app.query(command), "-NOPERM");
    }
    let log = root.query("SLOWLOG GET -1");
    assert!(log.contains("token=app") && !log.contains(token) && !log.contains(ROOT), "{log}");
    assert_eq!(root.query("CLIENT KILL USER app"), ":1");
    assert_eq!(app.read_to_end(), "");
}

#[test]
fn large_hashes_are_measured_without_json_escapes() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for (key, value) in [
        ("binary", Vec::from_iter(0..=u8::MAX).repeat(2)),
        ("control", vec![1; 512]),
        ("quotes", vec![b'"'; 512]),
        ("text", vec![b'a'; 512]),
    ] {
        let names = Vec::from_iter((100..400).map(|number| number.to_string()));
        let mut command = vec![b"HSET".as_slice(), key.as_bytes()];
        command.extend(names.iter().flat_map(|name| [name.as_bytes(), &value]));
        wire.call(&command);
        let measured = fields(&server, &format!("usage -p {key}"), "/bytes");
        assert_eq!(measured, json!([key.len() + names.len() * (3 + value.len())]), "{key}");
    }
}

#[test]
fn placeholder_of_a_large_collection_links_to_its_elements() {
    let (server, _dir) = start(&flags("200")[LISTEN.len()..]);
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "a&/../");
    for kind in ["list", "set", "zset", "stream"] {
        let key = format!("a%26%2F..%2F{kind}");
        let url = format!("/kv-store/v1/elements/?key={key}");
        for read in [format!("{key}/"), format!("?key={key}"), format!("?prefix={key}")] {
            let entry = server.http_get(&format!("/kv-store/v1/kv/{read}"));
            assert!(entry.contains(&format!(r#""elements_url":"{url}""#)), "{entry}");
        }
        assert!(server.http_get(&url).contains(&element(0)));
    }
    succeed(&mut wire, r#"RPUSH b:short 1; SET b:text {"tree":1}"#);
    assert!(!server.http_get("/kv-store/v1/kv/?prefix=b:").contains("elements_url"));
}

#[test]
fn ttls_of_a_prefix_change_in_lists_of_calls_if_the_server_accepts_them() {
    for (option, uses_lists) in [(&[][..], true), (&["--disable-calls"], false)] {
        let (server, _dir) = start(option);
        RespClient::connect(&server).fill((0..2_000).map(|number| format!("k:{number}")));

        assert_eq!(fields(&server, "expire -y --prefix k: 1h", "/changed"), json!([2_000]));
        assert_eq!(fields(&server, "usage", "/keys_without_ttl"), json!([0]));
        let lists = server.metric(r#"kvstore_requests_total{operation="calls",status="200"}"#);
        // The first list is empty, and only tests whether lists are accepted.
        assert_eq!(lists.is_some_and(|count| count > 1.0), uses_lists);
    }
}

#[test]
fn failed_change_of_a_prefix_reports_how_many_ttls_it_has_changed() {
    for option in [&[][..], &["--disable-calls"]] {
        let (server, _dir) = start(&[option, &["--token", ROOT]].concat());
        let mut wire = RespClient::connect(&server);
        succeed(&mut wire, &format!("AUTH {ROOT}"));
        wire.fill((0..300).map(|number| format!("k:{number}")));
        let create = format!("token create part --grant read --grant write=k:1 --token {ROOT}");
        let created = cli(&server, &create, 0);
        let token = created.lines().next().unwrap();

        let printed = cli(&server, &format!("expire -y --prefix k: 1h --token {token}"), 2);

        let unchanged = fields(&server, &format!("usage --token {ROOT}"), "/keys_without_ttl");
        let changed = 300 - unchanged[0].as_u64().unwrap();
        assert!(printed.contains("lacks the write permission"), "{printed}");
        assert!(printed.contains(&format!("has changed the TTL of {changed} key")), "{printed}");
    }
}
