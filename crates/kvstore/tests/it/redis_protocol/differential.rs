//! Differential tests: the same commands go to this server and to a real Redis, and the replies are
//! compared.

use std::collections::BTreeMap;

use kvstore_testkit::RedisServer;

use super::{
    generator::CommandGenerator,
    wire::{CommandArgs, RespClient, WireReply, port, split_command, start},
};

/// The maximum allowed difference between the TTLs that the two servers report.
const SKEW_SECONDS_MAX: i64 = 400;
/// Generated times at or above this value are absolute timestamps, so they must match exactly.
const ABSOLUTE_SECONDS_MIN: i64 = 4_000_000_000;

fn command_name(command: &CommandArgs) -> String {
    let argument = |index: usize| {
        String::from_utf8_lossy(command.get(index).map_or(&[], Vec::as_slice)).into_owned()
    };
    if argument(0).starts_with("EVAL") { argument(3) } else { argument(0) }
}

fn is_same(name: &str, ours: &WireReply, theirs: &WireReply) -> bool {
    match (name, ours, theirs) {
        (
            "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME",
            WireReply::Line(':', ours),
            WireReply::Line(':', theirs),
        ) if !theirs.starts_with('-') => {
            let (ours, theirs): (i64, i64) =
                (ours.parse().expect("a number"), theirs.parse().expect("a number"));
            let unit = if name.starts_with('P') { 1_000 } else { 1 };
            ours == theirs
                || (theirs < ABSOLUTE_SECONDS_MIN * unit
                    && (ours - theirs).abs() < SKEW_SECONDS_MAX * unit)
        }
        // A script's result of 2^63 overflows, and Redis's conversion of it depends on the CPU
        // architecture.
        (
            "INCR" | "DECR" | "INCRBY" | "DECRBY" | "HINCRBY",
            WireReply::Line(':', ours),
            WireReply::Line(':', theirs),
        ) => ours == theirs || (ours.parse(), theirs.parse()) == (Ok(i64::MAX), Ok(i64::MIN)),
        (_, WireReply::List(our_kind, ours), WireReply::List(their_kind, theirs)) => {
            let (mut ours, mut theirs) = (ours.clone(), theirs.clone());
            if matches!(name, "KEYS" | "SCAN")
                && ours.iter().all(|name| matches!(name, WireReply::Bulk(_)))
            {
                ours.sort();
                theirs.sort();
            }
            our_kind == their_kind
                && ours.len() == theirs.len()
                && ours.iter().zip(&theirs).all(|(a, b)| is_same(name, a, b))
        }
        _ => ours == theirs,
    }
}

/// Sends `commands` random commands in pipelines of varying lengths, and asserts that every reply
/// matches Redis's reply.
pub(super) fn compare(our_port: u16, version: &str, seed: u64, commands: usize) {
    // Redis keeps the fields of a hash in insertion order only in its compact (listpack) encoding,
    // so raise the value size limit of that encoding.
    let redis = RedisServer::start(&["--hash-max-listpack-value", "1024"]).expect("Redis");
    let (mut ours, mut theirs, mut generator) = (
        RespClient::connect_to_port(our_port),
        RespClient::connect_to_port(redis.port()),
        CommandGenerator::new(seed),
    );
    let reset = format!("HELLO {version}; DISCARD; SELECT 0; FLUSHALL");
    let (mut sent, mut queued, mut differences) = (0, Vec::new(), BTreeMap::new());
    let mut is_diverged = true;
    for round in 0.. {
        if sent >= commands {
            break;
        }
        if std::mem::take(&mut is_diverged) {
            let _ = (ours.query(&reset), theirs.query(&reset));
        }
        let pipeline: Vec<CommandArgs> = (0..=round % 60).flat_map(|_| generator.step()).collect();
        let replies = ours
            .pipeline(&pipeline)
            .expect("our replies")
            .into_iter()
            .zip(theirs.pipeline(&pipeline).expect("Redis's replies"));
        sent += pipeline.len();
        for (command, (ours, theirs)) in pipeline.iter().zip(replies) {
            let pairs = match (command.first().map(Vec::as_slice), ours, theirs) {
                (Some(b"EXEC"), WireReply::List(_, ours), WireReply::List(_, theirs))
                    if ours.len() == theirs.len() =>
                {
                    queued.drain(..).zip(ours.into_iter().zip(theirs)).collect()
                }
                (first, ours, theirs) => {
                    if first == Some(b"MULTI") {
                        queued.clear();
                    }
                    queued.extend((theirs.to_string() == "+QUEUED").then(|| command.clone()));
                    vec![(command.clone(), (ours, theirs))]
                }
            };
            if let Some((command, (ours, theirs))) = pairs
                .iter()
                .find(|(command, (ours, theirs))| !is_same(&command_name(command), ours, theirs))
            {
                let escaped: Vec<_> =
                    command.iter().map(|argument| argument.escape_ascii().to_string()).collect();
                differences
                    .entry(command_name(command))
                    .or_insert_with(|| format!("{escaped:?}: {ours:?}, Redis {theirs:?}"));
                is_diverged = true;
                break;
            }
        }
    }
    assert!(
        differences.is_empty(),
        "with the seed {seed}:\n{}",
        differences.into_values().collect::<Vec<_>>().join("\n")
    );
}

#[test]
fn random_commands_match_redis_in_resp2() {
    let (server, _dir) = start(&[]);
    compare(port(&server), "2", 1, 50_000);
}

#[test]
fn random_commands_match_redis_in_resp3() {
    let (server, _dir) = start(&[]);
    compare(port(&server), "3", 2, 50_000);
}

/// Each string is a pipeline. A `+` marks a command that produces one additional reply.
const FIXED_PIPELINES: &[&str] = &[
    "SUBSCRIBE+ a b; PSUBSCRIBE a*; PING; PING x; GET k; SUBSCRIBE a; UNSUBSCRIBE a; UNSUBSCRIBE; \
     PUNSUBSCRIBE x; PUNSUBSCRIBE; UNSUBSCRIBE; PING",
    "MULTI; MULTI; WATCH a; SET a 1; EXEC; MULTI; EXEC x; EXEC; MULTI; RESET; EXEC",
    "SET a 1 PXAT 5; EXISTS a; SET a 1; GETEX a EXAT 5; EXISTS a; SET a 1; SET a 2 EXAT 5 GET; \
     GET a",
    "MULTI; SET r 1; RANDOMKEY; FLUSHDB; RANDOMKEY; DBSIZE; EXEC",
    "HELLO 4; HELLO x; HELLO 3 SETNAME; HELLO 3 AUTH nobody x; AUTH x; AUTH default x; AUTH a b \
     c; CLUSTER NODES",
    "SCRIPT LOAD return(1); SCRIPT EXISTS 00 ff; EVALSHA 00 0; EVAL return(1) 2 a; EVAL return(1) \
     -1; EVAL return(1) x; SCRIPT FLUSH now",
    "CLIENT SETNAME pool; CONFIG GET timeout; CONFIG GET replica-read-only; GET tie; SET probe 1 \
     PX 900000 NX; ECHO id; SUBSCRIBE config; PING",
    "COMMAND GETKEYS MSET a 1 b 2; COMMAND GETKEYS EVAL x 1 k v; COMMAND GETKEYS PING x; COMMAND \
     LIST FILTERBY PATTERN hsetn*",
];

const SCRIPTS: &[&str] = &[
    "return {1, 2.9, -2.9, 'a', true, false, {1, {2}}, nil, 9}",
    "return {redis.status_reply('fine'), redis.error_reply('MY error'), \
     redis.error_reply('word'), {err = 'x'}, {double = 1.5}, {map = {a = 1}}}",
    "return redis.sha1hex('a') .. redis.sha1hex(1)",
    "redis.call('SET', 'n', 1700000000123) return {redis.call('GET', 'n'), redis.call('INCRBY', \
     'n', 2^40), tostring(1700000000123), 10 / 2 .. ''}",
    "return cjson.encode({1, 'a/\\n', {b = cjson.null}, {}, true, 1.5})",
    "local t = cjson.decode('{\"a\": [1, \"\\\\u00e9\", null], \"b\": 2.5}') return {t.a[1], \
     t.a[2], t.a[3] == cjson.null, t.b * 2}",
    "local now = redis.call('TIME') redis.call('SET', 't', now[1] - 1e9 + 0.25, 'EX', \
     math.ceil(9.5)) return {redis.call('GET', 't') % 1 * 4, 2 / '4' .. ''}",
    "return {redis.call('EXISTS', 'k') < 1 and redis.call('SETEX', 'k', 900, 1), \
     redis.call('GET', 'none') == false, redis.call('SET', 'k', 2, 'NX') or -1}",
    "redis.call('MSET', 'g:1', 1, 'h:1', 1) local page = redis.call('SCAN', 0, 'MATCH', 'g:*') \
     return {tonumber(page[1]), page[2][1]:find(':', 2)}",
    "return {redis.error_reply(''), redis.error_reply('-'), redis.error_reply('-A \\r\\n\
     b\\r\\n'), redis.error_reply('a b', 'c'), redis.error_reply(1)}",
    "return {redis.status_reply('A b\\nc'), redis.status_reply('a', 'b'), redis.status_reply(), \
     {err = 'A b\\r\\n'}, {ok = 'a\\0b'}}",
    "return {{big_number = '123456789012345678901234567890'}, {verbatim_string = {format = 'md', \
     string = 'a\\r\\nb'}}}",
    "undeclared = 1",
    "\nfunction undeclared() end",
    "redis.call = nil",
    "cjson.encode = nil",
    "setmetatable(_G, {})",
    "return {pcall(function() _G = {} end)}",
    "return {pcall(function() return undeclared end)}",
    "\n\nerror({err = 'MINE text'})",
    "error('no position', 0)",
    "return {math.mod(7, 4), string.gfind('a1', '%d')(), type(collectgarbage('count')), \
     collectgarbage(), type(gcinfo())}",
    "redis.set_repl(redis.REPL_ALL) redis.set_repl(7)",
    "local json = ('[{\"a\":'):rep(500) .. '1' .. ('}]'):rep(500) return \
     cjson.encode(cjson.decode(json)) == json",
    "return cjson.decode(('['):rep(1000) .. (']'):rep(1000))",
    "return cjson.decode(('['):rep(1001) .. (']'):rep(1001))",
    "local t = {} for i = 1, 1000 do t = {t} end return cjson.encode(t)",
    "return {cjson.encode({1e-17, 1e300, {[3] = 1}, {[1.5] = {}}}), \
     cjson.decode('\"\\255\\t\\\\ud83d\\\\ude00\"'), cjson.decode(' +01.5e1 ')}",
    "local all = {} for i, json in ipairs({'', '[1,]', '[1 2', '{1:2}', '{\"a\" 1}', '{\"a\":1]', \
     '1 2', 'x', '\"a', '\"\\\\x\"', '\"\\\\ud83d\"', '-'}) do all[i] = select(2, \
     pcall(function() return (cjson.decode(json)) end)) end return all",
    "cjson.encode_max_depth(1) cjson.decode_max_depth(1) cjson.encode_invalid_numbers(true) \
     cjson.encode_keep_buffer(true) local all = {pcall(cjson.encode, {{}}) or 0, \
     pcall(cjson.decode, '[[]]') or 0, cjson.encode({1 / 0}), cjson.encode_max_depth()} \
     cjson.encode_max_depth(1000) cjson.decode_max_depth(1000) \
     cjson.encode_invalid_numbers(false) return all",
    "return nothing",
    "error('mine')",
    "return redis.call()",
    "return redis.pcall('GET', {})",
    "return redis.call('EVAL', 'return 1', 0)",
    "redis.replicate_commands() return {#redis.call('TIME'), string.format('%d %.2f', 3, 0.5), \
     math.floor(7 / 2), table.getn({1})}",
];

#[test]
fn fixed_pipelines_and_scripts_match_redis() {
    let ((server, _dir), redis) = (start(&[]), RedisServer::start(&[]).expect("Redis"));
    let mut differences = Vec::new();
    for version in ["HELLO 2", "HELLO 3"] {
        let scripts = SCRIPTS
            .iter()
            .map(|script| (vec![vec![b"EVAL".to_vec(), script.as_bytes().into(), b"0".into()]], 0));
        let lines = FIXED_PIPELINES.iter().map(|line| {
            (
                line.replace('+', "").split("; ").map(split_command).collect(),
                line.matches('+').count(),
            )
        });
        for (commands, extra_replies) in lines.chain(scripts) {
            let [ours, theirs] = [port(&server), redis.port()].map(|port| {
                let mut wire = RespClient::connect_to_port(port);
                wire.query(&format!("{version}; FLUSHALL"));
                let mut replies = wire.pipeline(&commands).expect("replies");
                replies.extend((0..extra_replies).map(|_| wire.read().expect("a reply")));
                replies
            });
            differences.extend(
                ours.iter()
                    .zip(&theirs)
                    .filter(|(a, b)| a != b)
                    .map(|(a, b)| format!("{version}: {a:?}, Redis {b:?}")),
            );
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
