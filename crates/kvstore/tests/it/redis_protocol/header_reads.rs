//! Tests that commands which need only the type or the length of a value do not read the value.

use std::fs;

use tempfile::TempDir;

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::succeed,
    noise::noise,
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, expect_exit},
};

test_each_backend!(scan_and_type_agree_on_every_kind_of_value, many_large_values_fit_into_a_block);

const KEYS: usize = 40;

fn store_large_strings(server: &ServerProcess, value_bytes: usize) {
    let mut wire = RespClient::connect(server);
    for (number, value) in noise(1, KEYS * value_bytes).chunks(value_bytes).enumerate() {
        let key = format!("large:{number}");
        assert_eq!(wire.call(&[b"SET", key.as_bytes(), value]).to_string(), "+OK");
    }
}

fn for_each_key(template: &str, separator: &str) -> String {
    let texts = (0..KEYS).map(|number| template.replace('#', &format!("large:{number}")));
    texts.collect::<Vec<_>>().join(separator)
}

/// Returns the bytes that the server has read from files, except for its compactions.
fn read_bytes(server: &ServerProcess) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero()));
    let bytes = threads.expect("the threads").filter_map(|thread| {
        let read = |file| fs::read_to_string(thread.as_ref().ok()?.path().join(file)).ok();
        if read("comm")?.starts_with("rocksdb") {
            return None;
        }
        read("io")?.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<usize>().ok())
    });
    bytes.sum()
}

#[test]
fn large_strings_are_not_read_from_the_disk() {
    // Values of these sizes are stored in different kinds of files.
    for value_bytes in [50_000, 300_000] {
        let dir = TempDir::new().expect("a directory");
        let server = ServerProcess::start(dir.path(), &LISTEN);
        store_large_strings(&server, value_bytes);
        server.stop();

        let server = ServerProcess::start(dir.path(), &LISTEN);
        let mut wire = RespClient::connect(&server);
        let reads = ["TYPE #", "EXISTS #", "TTL #", "STRLEN #", "OBJECT ENCODING #"];
        let idle_writes = [
            "SETNX # 1",
            "SET # 1 NX",
            "PERSIST #",
            "EXPIRE # 60 XX",
            "PEXPIRE # 60000 GT",
            "EXPIREAT # 4000000000 XX",
            "PEXPIREAT # 4000000000000 GT",
        ];
        let pipelines = reads.iter().chain(&idle_writes).map(|command| for_each_key(command, "; "));
        let others = [
            "SCAN 0 COUNT 100 TYPE list".to_owned(),
            "SCAN 0 COUNT 100 TYPE string".to_owned(),
            "SCAN 0 COUNT 100 TYPE hash".to_owned(),
            format!("EXISTS {}", for_each_key("#", " ")),
            format!("MULTI; {}; EXEC", for_each_key("TYPE #", "; ")),
            format!("GET small; {}", for_each_key("TYPE #", "; ")),
            format!("SET small 1; {}", for_each_key("STRLEN #", "; ")),
        ];

        for commands in pipelines.chain(others) {
            let before = read_bytes(&server);
            succeed(&mut wire, &commands);
            let read = read_bytes(&server).saturating_sub(before);
            assert!(read < KEYS * value_bytes / 4, "{read} bytes were read for {commands:.40}");
        }

        let before = read_bytes(&server);
        let replies = ["TYPE", "STRLEN"].map(|command| wire.query(&format!("{command} large:0")));
        assert_eq!(replies, ["+string".to_owned(), format!(":{value_bytes}")]);
        assert!(read_bytes(&server) < before + value_bytes);

        let before = read_bytes(&server);
        wire.call(&[b"GET", b"large:0"]);
        assert!(read_bytes(&server) >= before + value_bytes, "a read of a value must be counted");
    }
}

fn many_large_values_fit_into_a_block(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &["--memory-mb", "64"]].concat());
    store_large_strings(&server, 500_000);
    let mut wire = RespClient::connect(&server);

    let types = format!("[{}]", ["+string"; KEYS].join(" "));
    let reply = wire.query(&format!("MULTI; {}; EXEC", for_each_key("TYPE #", "; ")));
    assert!(reply.ends_with(&types), "{reply}");
}

fn scan_and_type_agree_on_every_kind_of_value(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let long = "x".repeat(10_000);
    let documents = [
        ("json:array", "[1]".to_owned()),
        ("json:large-array", format!("[\"{long}\"]")),
        ("json:large-object", format!("{{\"a\":\"{long}\"}}")),
        ("json:object", "{\"a\":1}".to_owned()),
    ];
    for (key, value) in &documents {
        let line = format!("{{\"key\":\"{key}\",\"value\":{value}}}\n");
        expect_exit(&server.client(&["import", "--format=ndjson", "-"], line.as_bytes()), 0);
    }
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &format!("SET brace {{}}; SET text {long}; RPUSH list a; HSET hash f v"));

    for (kind, keys) in [
        ("string", "brace json:array json:large-array text"),
        ("hash", "hash json:large-object json:object"),
        ("list", "list"),
    ] {
        assert_eq!(wire.query(&format!("SCAN 0 TYPE {kind}")), format!("[0 [{keys}]]"));
        let commands = Vec::from_iter(keys.split(' ').map(|key| format!("TYPE {key}")));
        for command in &commands {
            assert_eq!(wire.query(command), format!("+{kind}"), "{command}");
        }
        let expected = vec![format!("+{kind}"); commands.len()].join("; ");
        assert_eq!(wire.query(&commands.join("; ")), expected);
    }
    assert_eq!(wire.query("SCAN 0 MATCH *large* TYPE hash"), "[0 [json:large-object]]");
    assert_eq!(wire.query("STRLEN json:large-array; STRLEN none"), ":10004; :0");
    for key in ["list", "json:large-object"] {
        assert!(wire.query(&format!("STRLEN {key}")).starts_with("-WRONGTYPE"), "{key}");
    }

    // A transaction sees its own writes.
    let block = "MULTI; HSET new f v; DEL hash; SET json:object s; SCAN 0 TYPE hash; TYPE new; \
        STRLEN json:object; EXEC";
    let reply = wire.query(block);
    assert!(reply.ends_with("[0 [json:large-object new]] +hash :1]"), "{reply}");
}
