//! Tests scripts that loop forever, exhaust memory, fail, or try to escape the sandbox.

use crate::support::{
    resp_client::{
        RespClient, TIMEOUT_ERROR, WireReply, assert_starts_with, encode, script, split_command,
        start,
    },
    running::PRODUCTION_LIMITS,
};

#[test]
fn failed_script_is_rolled_back_regardless_of_the_cause() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    for (ending, error) in [
        ("error('stop')", "-ERR user_script:1: stop"),
        ("redis.call('DUMP', 'l')", "-ERR Unknown Redis command called from script"),
        ("redis.call('HGET', 'k', 'f')", "-WRONGTYPE"),
        ("local s = 'x' while true do s = s .. s end", "-ERR the script exceeded its memory limit"),
        ("return pcall(string.rep, 'x', 2^29)", "-ERR the script exceeded its memory limit"),
        ("local function f() return f() + 1 end return f()", "-ERR user_script:1: stack overflow"),
        ("local function f() return (string.gsub('a', 'a', f)) end return f()", "-ERR "),
        (
            "local t = {} for i = 2, 1000 do t = {t} end local function f() if not \
             pcall(string.gsub, 'a', 'a', f) then redis.call('GET', 'other') redis.call('DBSIZE') \
             cjson.encode(t) end end f() error('survived')",
            "-ERR user_script:1: survived",
        ),
        ("local t = {} t[1] = t return t", "-ERR reached lua stack limit"),
        ("local t = {} t[1] = t return cjson.encode(t)", "-ERR user_script:1: Cannot serialise"),
        (
            "local t = {string.rep('x', 1e5)} for i = 1, 40 do t = {t, t} end return t",
            "-ERR the reply is too large",
        ),
        (
            "return cjson.decode(string.rep('[', 1e5))",
            "-ERR user_script:1: Found too many nested data structures (1001)",
        ),
    ] {
        let reply = wire.eval(&format!("redis.call('SET', 'k', 'written') {ending}"));
        assert_starts_with(&reply, error);
        assert_eq!(wire.query("DBSIZE"), ":0", "after {ending}");
    }
    // On a slow machine, this script reaches the time limit before the limit on keys.
    let many_keys = "redis.call('SET', 'k', 'written') for from = 0, 400000, 200 do \
        local all = {} for i = 1, 200 do all[i] = from + i end redis.pcall('MSET', unpack(all)) end";
    let reply = wire.call(&[b"EVAL", many_keys.as_bytes(), b"0"]).to_string();
    if reply != TIMEOUT_ERROR {
        assert!(reply.contains("change at most 200000 keys"), "{reply}");
    }
    assert_eq!(wire.query("DBSIZE"), ":0", "after {reply}");
    for text in [
        "return (".to_owned(),
        "\u{5}\u{2}bytecode".to_owned(),
        format!("return {}1", "(".repeat(50_000)),
        format!("return 1{}", "+x".repeat(50_000)),
    ] {
        assert_starts_with(&wire.eval(&text), "-ERR Error compiling script");
    }
    assert_eq!(wire.eval("redis.call('INCR', 'once') return #string.rep('x', 5e6)"), ":5000000");
    assert_eq!(
        wire.query("GET once"),
        "1",
        "a script that is retried with a larger heap should write only once"
    );
    assert_starts_with(
        &wire.eval("#!lua flags=no-writes\nreturn redis.call('DEL', 'once')"),
        "-ERR Write commands are not allowed",
    );
    server.stop();
}

#[test]
fn looping_script_times_out_and_does_not_block_other_keys() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let (mut looping, mut other) = (RespClient::connect(&server), RespClient::connect(&server));
    looping
        .send(b"EVAL \"redis.call('SET', KEYS[1], 1) while true do pcall(function() while true do end end) end\" 1 k\r\n")
        .expect("sent");
    assert_eq!(other.query("INCR n; GET k"), ":1; nil");
    assert_eq!(other.eval("return redis.call('INCR', 'n')"), ":2");
    assert_eq!(looping.next(), TIMEOUT_ERROR);
    assert_eq!(looping.query("GET k"), "nil");
}

#[test]
fn script_is_sandboxed_and_cannot_modify_globals() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    for name in ["io", "require", "debug", "loadstring", "getfenv", "setfenv", "coroutine", "print"]
    {
        assert!(
            wire.eval(&format!("return {name}")).contains("nonexistent global variable"),
            "{name}"
        );
    }
    for change in [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "redis.call = 1",
        "string.x = 1",
        "getmetatable('').__index = {}",
        "getmetatable(_G).__index = {}",
        "cjson.x = 1",
        "os.clock = 1",
    ] {
        assert!(wire.eval(change).contains("readonly table"), "{change}");
    }
}

/// Luau's standard library does not check the script's time limit. With its unmodified functions,
/// each of these scripts would spend longer than the test's `DEADLINE` in a single call.
#[test]
fn long_search_or_sort_stops_at_the_script_deadline() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut waiting = [
        "local a = string.rep('a', 3e6) return (a .. a):find(a .. 'b', 1, true)",
        "local a, long, t = string.rep('a', 1e6), {}, {} for i = 1, 16 do long[i] = a .. i end \
         for i = 1, 1e6 do t[i] = long[i % 16 + 1] end table.sort(t)",
    ]
    .map(|script| {
        let mut wire = RespClient::connect(&server);
        wire.send(&encode(&[["EVAL", script, "0"].map(Into::into).into()])).expect("sent");
        wire
    });
    waiting.iter_mut().for_each(|wire| assert_eq!(wire.next(), TIMEOUT_ERROR));
    let found = "local p, t = string.rep('a.%\\0\\255[', 50), {3, 1, 2} table.sort(t) return \
        {{('xy' .. p):find(p, 2, true)}, {string.find(p:sub(2), p, 1, true)}, \
        {('a.b'):find('(%.)')}, t, type(table.move)}";
    assert_eq!(RespClient::connect(&server).eval(found), "[[:3 :302] [] [:2 :2 .] [:1 :2 :3] nil]");
}

#[test]
fn script_errors_count_toward_the_reply_size_limit() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    let commands = [
        vec![split_command("MULTI")],
        vec![split_command("EVAL error({err=('x'):rep(9e6)}) 0"); 8],
        vec![split_command("EXEC")],
    ]
    .concat();
    let reply = wire.pipeline(&commands).expect("replies").pop().expect("one").to_string();
    assert!(
        reply.starts_with("-ERR the reply is too large") || reply == TIMEOUT_ERROR,
        "{} bytes",
        reply.len()
    );
}

/// The script's initial heap fills up somewhere between 3,000 and 10,000 arguments. The test steps
/// through that range, because the script must work on both sides of that boundary.
#[test]
fn script_with_thousands_of_arguments_works_at_every_heap_size() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    for count in (3_000..=10_000).step_by(100) {
        let arguments = (0..count).map(|number| format!("{number:060}").into_bytes());
        let command = script("return #redis.call('pubsub', 'numsub', unpack(ARGV))", &[])
            .into_iter()
            .chain(arguments)
            .collect();
        assert_eq!(
            wire.pipeline(&[command]).expect("a reply"),
            [WireReply::Line(':', (2 * count).to_string())]
        );
    }
    wire.fill((0..6_500).map(|number| format!("cache:{number:054}")));
    let delete = "local keys = redis.call('KEYS', 'cache:*') for i = 1, #keys, 5000 do \
        redis.call('DEL', unpack(keys, i, math.min(i + 4999, #keys))) end return #keys";
    assert_eq!((wire.eval(delete), wire.query("DBSIZE")), (":6500".into(), ":0".into()));
    server.stop();
}

/// Each script spends its time in one call of a native function.
#[test]
fn native_loops_stop_at_the_deadline() {
    let (server, _dir) = start(&[PRODUCTION_LIMITS, ["--memory-mb", "1024"]].concat());
    let emptied = "local e = {} for i = 1, 5e4 do e[i] = 1 end for i = 1, 5e4 do e[i] = nil end";
    let scripts = [
        format!("{emptied} return cjson.encode(table.create(1e3, table.create(1e3, e)))"),
        format!("{emptied} return table.create(1e3, table.create(1e3, {{map = e}}))"),
        "return math.max(unpack(table.create(2e5, ('0'):rep(3e6))))".into(),
        "table.sort(table.create(1e5, table.create(3e5, 1)), table.find)".into(),
        "redis.call('HSET', 'h', ('a'):rep(9e6), 1) redis.call('HSCAN', 'h', 0, 'MATCH', '*[' .. \
         ('b'):rep(1e3) .. 'a]x')"
            .into(),
    ];
    let mut waiting = scripts.each_ref().map(|text| {
        let mut wire = RespClient::connect(&server);
        wire.send(&encode(&[script(text, &[])])).expect("sent");
        wire
    });
    for (wire, text) in waiting.iter_mut().zip(&scripts) {
        assert_eq!(wire.next(), TIMEOUT_ERROR, "{text}");
    }
    let long_set = "return ('a'):rep(1e6):match('[' .. ('b'):rep(1e6) .. 'a]*')";
    assert_starts_with(
        &RespClient::connect(&server).eval(long_set),
        "-ERR user_script:1: the pattern is too long for a string of this size",
    );
}

#[test]
fn a_script_in_use_is_not_evicted_by_other_scripts() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    let sha = wire.query("SCRIPT LOAD return'kept'");
    for number in 0..1_100 {
        assert!(
            wire.query(&format!("SCRIPT LOAD return({number}); EVALSHA {sha} 0"))
                .ends_with("; kept"),
            "after {number} scripts"
        );
    }
}

/// A script starts on an async worker. It restarts on a blocking thread if it turns out to be slow,
/// to need much memory, or to read data other than its declared keys. The script must not be able
/// to notice the restart, even with `pcall`.
#[test]
fn script_that_moves_to_a_thread_writes_only_once() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SET undeclared 7"), "+OK");
    let mut count = 0;
    for (step, result) in [
        ("local n = 0 for i = 1, 1e6 do n = n + 1 end return n", ":1000000"),
        ("return redis.pcall('GET', 'undeclared')", "7"),
        ("return redis.call('DBSIZE')", ":2"),
        ("return #string.rep('x', 5e6)", ":5000000"),
        ("return #string.rep('a', 1e4):match('[' .. string.rep('ab', 100) .. ']*')", ":10000"),
    ] {
        let source =
            format!("return {{redis.call('INCR', KEYS[1]), pcall(function() {step} end)}}");
        // Run the script three times to cover each path. The first run has to compile it, and by
        // the third run the server sends it directly to a blocking thread.
        for _ in 0..3 {
            count += 1;
            wire.send(&encode(&[script(&source, &["count"])])).expect("sent");
            assert_eq!(wire.next(), format!("[:{count} :1 {result}]"), "{step}");
        }
    }
    let sha = wire.query("SCRIPT LOAD return(1)");
    let replies = wire.query(&format!("MULTI; EVALSHA {sha} 0; SCRIPT FLUSH; DBSIZE; EXEC"));
    assert!(replies.ends_with("[:1 +OK :2]"), "{replies}");
}
