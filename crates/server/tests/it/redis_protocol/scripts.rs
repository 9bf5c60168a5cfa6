//! Scripts that loop, eat memory, fail or reach for what is not theirs.

use super::wire::{Wire, begins, start};

#[test]
fn whatever_ends_a_script_undoes_it() {
    let (server, _dir) = start(&[]);
    let mut wire = Wire::to(&server);
    for (ending, error) in [
        ("error('stop')", "-ERR user_script:1: stop"),
        ("redis.call('LPUSH', 'l', 1)", "-ERR Unknown Redis command called from script"),
        ("redis.call('HGET', 'k', 'f')", "-WRONGTYPE"),
        ("local s = 'x' while true do s = s .. s end", "-ERR the script needs too much memory"),
        ("return pcall(string.rep, 'x', 2^29)", "-ERR the script needs too much memory"),
        ("local function f() return f() + 1 end return f()", "-ERR user_script:1: stack overflow"),
        ("local function f() return (string.gsub('a', 'a', f)) end return f()", "-ERR "),
        ("local t = {} t[1] = t return t", "-ERR reached lua stack limit"),
        ("local t = {} t[1] = t return cjson.encode(t)", "-ERR user_script:1: Cannot serialise"),
        ("local t = {string.rep('x', 1e5)} for i = 1, 40 do t = {t, t} end return t", "-ERR the reply is too large"),
        ("return cjson.decode(string.rep('[', 1e5))", "-ERR user_script:1: Expected value"),
        ("for i = 1, 10001 do redis.pcall('SET', i, 1) end", "-ERR a transaction takes at most 10000 keys"),
    ] {
        begins(&wire.eval(&format!("redis.call('SET', 'k', 'written') {ending}")), error);
        assert_eq!(wire.ask("DBSIZE"), ":0", "after {ending}");
    }
    for text in [
        "return (".to_owned(),
        "\u{5}\u{2}bytecode".to_owned(),
        format!("return {}1", "(".repeat(50_000)),
        format!("return 1{}", "+x".repeat(50_000)),
    ] {
        begins(&wire.eval(&text), "-ERR Error compiling script");
    }
    assert_eq!(wire.eval("redis.call('INCR', 'once') return #string.rep('x', 5e6)"), ":5000000");
    assert_eq!(wire.ask("GET once"), "1", "a script that is tried again with a larger heap writes once");
    begins(&wire.eval("#!lua flags=no-writes\nreturn redis.call('DEL', 'once')"), "-ERR Write commands are not allowed");
    server.stop();
}

#[test]
fn a_script_that_loops_ends_and_holds_up_no_other_key() {
    let (server, _dir) = start(&[]);
    let (mut looping, mut other) = (Wire::to(&server), Wire::to(&server));
    looping
        .send(b"EVAL \"redis.call('SET', KEYS[1], 1) while true do pcall(function() while true do end end) end\" 1 k\r\n")
        .expect("sent");
    assert_eq!(other.ask("INCR n; GET k"), ":1; nil");
    assert_eq!(other.eval("return redis.call('INCR', 'n')"), ":2");
    assert_eq!(looping.next(), "-ERR it has run for too long, and was undone");
    assert_eq!(looping.ask("GET k"), "nil");
}

#[test]
fn a_script_reaches_nothing_outside_and_leaves_nothing_to_the_next() {
    let (server, _dir) = start(&[]);
    let mut wire = Wire::to(&server);
    for name in ["os", "io", "require", "debug", "loadstring", "getfenv", "setfenv", "coroutine", "print", "cmsgpack"] {
        assert!(wire.eval(&format!("return {name}")).contains("nonexistent global variable"), "{name}");
    }
    for change in [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "redis.call = 1",
        "string.x = 1",
        "getmetatable('').__index = {}",
        "getmetatable(_G).__index = {}",
        "cjson.x = 1",
    ] {
        assert!(wire.eval(change).contains("readonly table"), "{change}");
    }
}
