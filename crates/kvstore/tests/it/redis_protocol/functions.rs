//! Tests how function libraries are stored, shared and limited. `differential/functions.rs` compares
//! the other replies with Redis.

use std::thread;

use serde_json::json;
use tempfile::TempDir;

use super::{
    access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    backends::reset_cluster,
};
use crate::{
    server::collections::call,
    support::{
        backend::{Backend, test_each_backend},
        cluster_nodes::TestCluster,
        libraries::{examples_on, library, load, load_examples},
        resp_client::{LISTEN, RespClient, assert_starts_with, split_command, start},
        running::{ServerProcess, eventually, expect_exit, free_address},
    },
};

test_each_backend!(
    libraries_are_hidden_and_survive_flushes_and_restarts,
    changes_follow_their_transaction,
    concurrent_loads_lose_no_library,
);

const NOT_FOUND: &str = "-ERR Function not found";
const INCREMENT: &str = "return redis.call('INCR', keys[1])";

fn libraries_are_hidden_and_survive_flushes_and_restarts(backend: Backend) {
    let (server, storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    load_examples(&mut wire);
    let expected = examples_on(&server);
    assert!(expected.ends_with("; :1; :2"), "{expected}");

    assert_eq!(wire.query("DBSIZE; KEYS *; RANDOMKEY; FLUSHALL"), ":0; []; nil; +OK");
    assert_eq!(expect_exit(&server.client(&["export", "--start", "\u{1}"], b""), 0), "");
    drop(server);

    let restarted = storage.start_at(&free_address(), &LISTEN);
    assert_eq!(examples_on(&restarted), expected);
}

fn changes_follow_their_transaction(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    let mut load_in_block = |body: &str, then: &str| {
        let mut load = split_command("FUNCTION LOAD REPLACE");
        load.push(library("f", body).into());
        let commands = ["FCALL f 0", then, "EXEC", "FCALL f 0"].map(split_command);

        let replies = wire.pipeline(&[&[split_command("MULTI"), load], &commands[..]].concat());
        let replies = replies.expect("replies").into_iter().skip(4);
        Vec::from_iter(replies.map(|reply| reply.to_string())).join("; ")
    };

    assert_eq!(load_in_block("return 1", "FUNCTION FLUSH"), format!("[f :1 +OK]; {NOT_FOUND}"));
    assert_eq!(load_in_block("return 2", "PING"), "[f :2 +PONG]; :2");

    // A script that exceeds a limit rolls back the whole block.
    let replies = load_in_block("return 3", "EVAL return(('x'):rep(1e8)) 0");
    assert!(replies.contains("memory limit") && replies.ends_with("; :2"), "{replies}");
}

fn concurrent_loads_lose_no_library(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    load_while_calling(&[&server, &server, &server]);
}

/// Each server gets a client that adds libraries, and one that calls a function meanwhile.
fn load_while_calling(servers: &[&ServerProcess]) {
    let mut wire = RespClient::connect(servers.first().expect("a server"));
    assert_eq!(wire.query("FUNCTION FLUSH"), "+OK");
    assert_eq!(load(&mut wire, &library("count", INCREMENT)), "count");

    thread::scope(|scope| {
        for (index, server) in servers.iter().enumerate() {
            let mut loader = RespClient::connect(server);
            scope.spawn(move || {
                for name in (0..8).map(|number| format!("l{index}_{number}")) {
                    assert_eq!(load(&mut loader, &library(&name, "return 1")), name);
                }
            });

            let mut caller = RespClient::connect(server);
            scope.spawn(move || {
                for count in 1..=30 {
                    assert_eq!(
                        caller.query(&format!("FCALL count 1 n{index}")),
                        format!(":{count}")
                    );
                }
            });
        }
    });

    let count = 1 + 8 * servers.len();
    assert_eq!(
        wire.query("FUNCTION STATS"),
        format!(
            "[running_script nil engines [LUA [libraries_count :{count} functions_count :{count}]]]"
        )
    );
}

/// Each change is visible on every node as soon as one of them has acknowledged it.
fn nodes_share_libraries(servers: &[ServerProcess]) {
    let mut wires = Vec::from_iter(servers.iter().map(RespClient::connect));
    for wire in &mut wires {
        eventually("functions are enabled", || wire.query("FUNCTION LIST") == "[]");
    }

    for (version, server) in servers.iter().cycle().take(9).enumerate() {
        let mut writer = RespClient::connect(server);
        // A follower runs a function that publishes, and forwards any other.
        let publish = if version % 2 == 0 { "redis.call('PUBLISH', 'c', 'm')" } else { "" };
        let body =
            format!("{publish} if keys[1] then redis.call('INCR', keys[1]) end return {version}");

        assert_eq!(load(&mut writer, &library("f", &body)), "f");
        for wire in &mut wires {
            assert_eq!(wire.query("FCALL f 0"), format!(":{version}"));
            assert_eq!(wire.query("FCALL f 1 k"), format!(":{version}"));
        }
    }

    assert_eq!(wires.first_mut().expect("a node").query("FUNCTION DELETE f"), "+OK");
    for wire in &mut wires {
        assert_eq!(wire.query("FCALL f 1 k; FUNCTION LIST"), format!("{NOT_FOUND}; []"));
    }
    load_while_calling(&Vec::from_iter(servers));
}

#[test]
fn cluster_nodes_share_libraries() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);
    nodes_share_libraries(&servers);
}

#[test]
fn postgres_nodes_share_libraries() {
    let (first, storage) = Backend::Postgres.start(&LISTEN);
    let second = storage.start_at(&free_address(), &LISTEN);
    nodes_share_libraries(&[first, second]);
}

#[test]
fn only_a_token_with_all_access_changes_libraries() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut root = authenticate(&server, ROOT_TOKEN);
    let stored = library("f", INCREMENT);

    for (index, (rights, may_change)) in [
        ("admin", true),
        ("read,write", true),
        ("write", false),
        ("read", false),
        ("read,write --prefix a:", false),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(load(&mut root, &stored), "f");
        let token = run_token_command(&server, &format!("create t{index} --rights {rights}"));
        let mut wire = authenticate(&server, &token);

        assert_eq!(load(&mut wire, &stored), "f", "{rights}");
        assert_starts_with(&wire.query("FUNCTION LIST"), "[[library_name f ");
        for reply in [
            load(&mut wire, &library("f", "return 1")),
            load(&mut wire, &library("g", "return 1")),
            wire.query("FUNCTION DELETE f"),
            wire.query("FUNCTION FLUSH"),
        ] {
            assert_eq!(reply.starts_with("-NOPERM"), !may_change, "{rights}: {reply}");
        }
    }
}

#[test]
fn function_has_the_permissions_and_variables_of_its_caller() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let code = "#!lua name=memory\nlocal last = 'nothing'\n\
        redis.register_function('remember', function(keys) last = redis.call('GET', keys[1]) end)\n\
        redis.register_function('recall', function() return last end)";
    let mut root = authenticate(&server, ROOT_TOKEN);
    assert_eq!(load(&mut root, code), "memory");
    assert_eq!(root.query("MSET a:k secret b:k other"), "+OK");

    let connect = |name: &str| {
        let arguments = format!("create {name} --rights read,write --prefix {name}:");
        authenticate(&server, &run_token_command(&server, &arguments))
    };
    let mut first = connect("a");
    let mut second = connect("b");

    assert_starts_with(&second.query("FCALL remember 1 a:k"), "-NOPERM");
    // Each thread has its own interpreter, so repeat the calls until they have shared threads.
    for _ in 0..200 {
        assert_eq!(first.query("FCALL remember 1 a:k"), "nil");
        assert_eq!(second.query("FCALL recall 0"), "nothing");
    }
}

#[test]
fn functions_work_over_http_and_in_every_database() {
    let (server, _dir) = start(&[]);
    let post = |command| call(&server, "POST redis/", &command);

    let code = library("count", INCREMENT);
    assert_eq!(post(json!(["FUNCTION", "LOAD", code])), json!({"result": "count"}));
    assert_eq!(post(json!(["FCALL", "count", 1, "n"])), json!({"result": 1}));

    let name = "n".repeat(300);
    assert_eq!(
        RespClient::connect(&server).query(&format!("SELECT 3; FCALL count 1 {name}; KEYS *")),
        format!("+OK; :1; [{name}]")
    );
}

#[test]
fn libraries_beyond_a_limit_are_rejected() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let padded = |name: &str, bytes| library(name, &format!("return #'{}'", "x".repeat(bytes)));
    let top_level = |code: &str| format!("#!lua name=top\n{code}");

    for (code, error) in [
        (padded("large", 512 << 10), "a library must not exceed"),
        (library(&"n".repeat(1_025), ""), "the name of a library must not exceed"),
        (top_level("redis.register_function(('n'):rep(1025), function() end)"), "must not exceed"),
        (top_level("local text = ('x'):rep(9e6)"), "exceeded its memory limit"),
        (top_level("while true do end"), "FUNCTION LOAD timeout"),
        (
            top_level(
                "local text = ('x'):rep(1e6) for i = 1, 9000 do redis.register_function{\
                 function_name = i, description = text, callback = function() end} end",
            ),
            "all libraries together must not exceed",
        ),
    ] {
        let reply = load(&mut wire, &code);
        assert!(reply.starts_with("-ERR ") && reply.contains(error), "{error}: {reply}");
    }
    let binary = wire.call(&[b"FUNCTION", b"LOAD", b"#!lua name=binary\n-- \xff"]).to_string();
    assert_starts_with(&binary, "-ERR a library must be valid UTF-8");

    for name in (0..8).map(|number| format!("l{number}")) {
        assert_eq!(load(&mut wire, &padded(&name, 500_000)), name);
        assert_eq!(wire.query(&format!("FCALL {name} 0")), ":500000");
    }
    assert_starts_with(&load(&mut wire, &padded("ninth", 500_000)), "-ERR all libraries together");
    assert_eq!(wire.query("FUNCTION DELETE l0"), "+OK");
    assert_eq!(load(&mut wire, &padded("ninth", 500_000)), "ninth");
}

#[test]
fn failed_function_is_rolled_back_and_leaves_the_library_usable() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    // The top level needs more memory than the smallest heap has.
    let code = "#!lua name=large\nlocal text = ('x'):rep(3e6)\n\
        redis.register_function('f', function(keys, args) redis.call('INCR', 'n') \
        return #text:rep(args[1]) end)";
    assert_eq!(load(&mut wire, code), "large");

    assert_starts_with(&wire.query("FCALL f 0 x"), "-ERR user_function:3: ");
    assert_starts_with(&wire.query("FCALL f 0 100"), "-ERR the script exceeded its memory limit");
    assert_eq!(wire.query("FCALL f 0 2; GET n"), ":6000000; 1");
}

#[test]
fn full_disk_rejects_only_new_code() {
    let (server, storage) = Backend::Embedded.start(&LISTEN);
    load_examples(&mut RespClient::connect(&server));
    server.stop();

    let full = ["--free-space-floor-mb", "1000000000"];
    let server = storage.start_at(&free_address(), &[LISTEN, full].concat());
    let mut wire = RespClient::connect(&server);

    assert_starts_with(&load(&mut wire, &library("third", "return 3")), "-OOM");
    load_examples(&mut wire);
    assert_eq!(wire.query("FCALL first 0; FUNCTION DELETE first; FUNCTION FLUSH"), ":1; +OK; +OK");
}

#[test]
fn failed_call_leaves_no_half_changed_variables() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let code = "#!lua name=steps\nlocal step = 'idle'\n\
        redis.register_function('f', function(keys, args) local found = step step = 'busy' \
        if args[1] then redis.call(unpack(args)) end step = 'idle' return found end)";
    assert_eq!(load(&mut wire, code), "steps");

    // The first error is the function's own, and the second one stops it from outside.
    for failure in ["INCRBY n x", "GET \u{10ffff}\u{10ffff}kv-part:f"].repeat(20) {
        assert_starts_with(&wire.query(&format!("FCALL f 0 {failure}")), "-");
        assert_eq!(wire.query("FCALL f 0; EVAL return(ARGV[1]) 0 a"), "idle; a");
    }
}
