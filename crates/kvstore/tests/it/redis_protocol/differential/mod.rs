//! Differential tests: the same commands go to this server and to a real Redis, and the replies are
//! compared.

mod collection_templates;
mod family_templates;
mod field_templates;
mod functions;
pub(crate) mod generator;
mod geo_templates;
mod lua_library;
mod lua_rows;
mod missing_commands;
mod redis_8;
mod sort_templates;

use std::collections::BTreeMap;

use kvstore_testkit::RedisServer;

use self::generator::{CommandGenerator, CommandMix};
use crate::support::{
    resp_client::{CommandArgs, RespClient, SMALL_PAGES, WireReply, port, split_command, start},
    running::eventually,
};

/// The maximum allowed difference between the TTLs that the two servers report.
const SKEW_SECONDS_MAX: i64 = 400;
/// Generated times at or above this value are absolute timestamps, so they must match exactly.
const ABSOLUTE_SECONDS_MIN: i64 = 4_000_000_000;
/// Only Redis's compact (listpack) encodings keep hashes and the results of `ZSCAN` in order, so
/// their size limits are raised. With one entry per stream node, approximate trimming is exact. The
/// high timer frequency makes short timeouts of blocking commands end promptly.
const REDIS_SETTINGS: &str = "--hash-max-listpack-value 1024 --hash-max-listpack-entries 1024 \
    --zset-max-listpack-value 1024 --zset-max-listpack-entries 1024 --stream-node-max-entries 1 \
    --hz 500";
const LENGTH_COMMANDS: [&str; 5] = ["LLEN", "SCARD", "ZCARD", "XLEN", "HLEN"];

fn command_name(command: &CommandArgs) -> String {
    let argument = |index: usize| {
        String::from_utf8_lossy(command.get(index).map_or(&[], Vec::as_slice)).into_owned()
    };
    if argument(0).starts_with("EVAL") {
        argument(3 + argument(2).parse().unwrap_or(0))
    } else {
        argument(0)
    }
}

fn is_same(name: &str, ours: &WireReply, theirs: &WireReply) -> bool {
    match (name, ours, theirs) {
        (
            "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME" | "HTTL" | "HPTTL" | "HEXPIRETIME"
            | "HPEXPIRETIME",
            WireReply::Line(':', ours),
            WireReply::Line(':', theirs),
        ) if !theirs.starts_with('-') => {
            let (ours, theirs): (i64, i64) =
                (ours.parse().expect("a number"), theirs.parse().expect("a number"));
            let unit = if name.trim_start_matches('H').starts_with('P') { 1_000 } else { 1 };
            ours == theirs
                || (theirs < ABSOLUTE_SECONDS_MIN * unit
                    && (ours - theirs).abs() < SKEW_SECONDS_MAX * unit)
        }
        // A script's result of 2^63 overflows, and Redis's conversion of it depends on the CPU
        // architecture.
        (
            "INCR" | "DECR" | "INCRBY" | "DECRBY" | "HINCRBY" | "BITFIELD" | "BITFIELD_RO",
            WireReply::Line(':', ours),
            WireReply::Line(':', theirs),
        ) => ours == theirs || (ours.parse(), theirs.parse()) == (Ok(i64::MAX), Ok(i64::MIN)),
        // Accept any member, because the choice is random. The `%sample` script in
        // `collection_templates.rs` checks that the returned members belong to the set.
        ("SRANDMEMBER" | "ZRANDMEMBER" | "HRANDFIELD", WireReply::Bulk(_), WireReply::Bulk(_))
        | ("ZRANDMEMBER", WireReply::Line(',', _), WireReply::Line(',', _)) => true,
        (_, WireReply::List(our_kind, ours), WireReply::List(their_kind, theirs)) => {
            let (mut ours, mut theirs) = (ours.clone(), theirs.clone());
            if matches!(
                name,
                "KEYS" | "SCAN" | "SSCAN" | "SMEMBERS" | "SPOP" | "SUNION" | "SINTER" | "SDIFF"
            ) && ours.iter().all(|name| matches!(name, WireReply::Bulk(_)))
            {
                ours.sort();
                theirs.sort();
            }
            if matches!(name, "HSCAN" | "ZSCAN") {
                ours.as_chunks_mut::<2>().0.sort();
                theirs.as_chunks_mut::<2>().0.sort();
            }
            if matches!(name, "XPENDING" | "XINFO") {
                mask_stream_details(&mut ours);
                mask_stream_details(&mut theirs);
            }
            our_kind == their_kind
                && ours.len() == theirs.len()
                && ours.iter().zip(&theirs).all(|(a, b)| is_same(name, a, b))
        }
        _ => ours == theirs,
    }
}

/// Sorts the fields in a reply, because their order is unspecified once a field has had a TTL.
fn sort_fields(command: &CommandArgs, reply: &mut WireReply) {
    let WireReply::List(_, items) = reply else { return };
    if !items.iter().all(|item| matches!(item, WireReply::Bulk(_))) {
        return items.iter_mut().for_each(|item| sort_fields(command, item));
    }

    match command_name(command).as_str() {
        "HGETALL" => items.as_chunks_mut::<2>().0.sort(),
        "HKEYS" | "HVALS" => items.sort(),
        "HSCAN" if command.iter().any(|word| word == b"NOVALUES") => items.sort(),
        _ => {}
    }
}

/// Keeps only the first letters of an argument that an error repeats. Redis cuts it at a NUL, whereas
/// kvstore cuts it at 128 bytes and replaces invalid UTF-8.
fn shorten_unknown_argument(reply: &mut WireReply) {
    const START: &str = "ERR unknown argument: ";
    let text = match reply {
        WireReply::List(_, items) => return items.iter_mut().for_each(shorten_unknown_argument),
        WireReply::Line(_, text) => text.clone(),
        WireReply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
    };

    if let Some(argument) = text.strip_prefix(START) {
        let letters: String =
            argument.chars().take_while(char::is_ascii_alphanumeric).take(32).collect();
        *reply = WireReply::Line('-', format!("{START}{letters}"));
    }
}

/// Hides times and the sizes of Redis's data structures.
fn mask_stream_details(items: &mut [WireReply]) {
    // A pending entry ends with a time and its number of deliveries.
    if let [WireReply::Bulk(_), .., WireReply::Line(':', time), WireReply::Line(':', _)] = items {
        time.clear();
    }
    for [name, value] in items.as_chunks_mut::<2>().0 {
        let name = name.to_string();
        if ["idle", "inactive", "-time", "radix-"].iter().any(|part| name.contains(part))
            && let WireReply::Line(':', number) = value
        {
            number.retain(|character| character == '-');
        }
    }
}

/// Formats a command or reply for a failure message.
fn abbreviate(text: &str) -> String {
    text.chars().take(400).collect()
}

fn describe(command: &CommandArgs) -> String {
    let words = command.iter().map(|word| match word.split_last_chunk::<8>() {
        Some((start, end)) if start.len() > 32 => format!("...{}", end.escape_ascii()),
        _ => word.escape_ascii().to_string(),
    });
    abbreviate(&format!("{:?}", words.collect::<Vec<_>>()))
}

/// Pairs each command with both replies. The commands of a transaction are paired with the
/// elements of the replies to `EXEC`.
fn pair_replies(
    pipeline: &[CommandArgs],
    ours: Vec<WireReply>,
    theirs: Vec<WireReply>,
) -> Vec<(&CommandArgs, (WireReply, WireReply))> {
    let (mut pairs, mut queued) = (Vec::new(), Vec::new());
    for (command, replies) in pipeline.iter().zip(ours.into_iter().zip(theirs)) {
        match (command.first().map(Vec::as_slice), replies) {
            (Some(b"EXEC"), (WireReply::List(_, ours), WireReply::List(_, theirs)))
                if ours.len() == theirs.len() =>
            {
                pairs.extend(queued.drain(..).zip(ours.into_iter().zip(theirs)));
            }
            (first, (ours, theirs)) => {
                if first == Some(b"MULTI") {
                    queued.clear();
                }
                if matches!(&theirs, WireReply::Line('+', text) if text == "QUEUED") {
                    queued.push(command);
                }
                pairs.push((command, (ours, theirs)));
            }
        }
    }
    pairs
}

fn start_redis(mix: CommandMix) -> RedisServer {
    let started = match mix {
        CommandMix::FieldTtls => RedisServer::start_version_8(&[]),
        _ => RedisServer::start(&REDIS_SETTINGS.split(' ').collect::<Vec<_>>()),
    };
    started.expect("Redis")
}

/// Sends `commands` random commands in pipelines of varying lengths, and asserts that every reply
/// matches Redis's reply. Returns the greatest length that all collection types of the mix have reached,
/// so that the caller can check that the collections grew large enough.
pub(super) fn compare(
    our_port: u16,
    version: &str,
    mix: CommandMix,
    seed: u64,
    commands: usize,
) -> usize {
    let redis = start_redis(mix);
    let [mut ours, mut theirs] = [our_port, redis.port()].map(RespClient::connect_to_port);
    if mix == CommandMix::Everything {
        // On PostgreSQL, `PUBSUB` is refused for a moment after another node has had clients.
        eventually("PUBSUB works", || ours.query("PUBSUB NUMPAT").starts_with(':'));
    }
    let is_redis_7_0 = theirs.query("INFO server").contains("redis_version:7.0.");
    let mut generator = CommandGenerator::new(seed, mix, is_redis_7_0);
    let reset = format!("HELLO {version}; DISCARD; SELECT 0; FLUSHALL");
    let (mut sent, mut differences) = (0, BTreeMap::new());
    let mut lengths = BTreeMap::from(LENGTH_COMMANDS.map(|name| (name, 0)));
    lengths.retain(|name, _| mix != CommandMix::FieldTtls || *name == "HLEN");
    let mut is_diverged = true;
    for round in 0.. {
        if sent >= commands {
            break;
        }
        if std::mem::take(&mut is_diverged) {
            let _ = (ours.query(&reset), theirs.query(&reset));
        }
        let mut pipeline = Vec::new();
        for _ in 0..=round % 60 {
            let step = generator.step();
            sent += step.len();
            pipeline.extend(step.into_iter().chain(generator.checks()));
        }
        // Pieces end inside commands, inside `MULTI` blocks and after `WATCH`.
        let piece_bytes = if round % 3 == 1 { 40 + round * 7 % 400 } else { usize::MAX };
        let mut pairs = pair_replies(
            &pipeline,
            ours.pipeline_in_pieces(&pipeline, piece_bytes).expect("our replies"),
            theirs.pipeline(&pipeline).expect("Redis's replies"),
        );
        if mix == CommandMix::FieldTtls {
            for (command, (ours, theirs)) in &mut pairs {
                sort_fields(command, ours);
                sort_fields(command, theirs);
                shorten_unknown_argument(ours);
                shorten_unknown_argument(theirs);
            }
        }
        for (index, (command, (ours, theirs))) in pairs.iter().enumerate() {
            let name = command_name(command);
            if !is_same(&name, ours, theirs) {
                let earlier = pairs.iter().take(index).skip(index.saturating_sub(3));
                let earlier: Vec<_> = earlier.map(|(command, _)| describe(command)).collect();
                let [ours, theirs] = [ours, theirs].map(|reply| match reply {
                    WireReply::Line(..) => format!("{reply:?}"),
                    _ => abbreviate(&format!("{:?}", reply.to_string())),
                });
                differences.entry(name).or_insert_with(|| {
                    let (command, earlier) = (describe(command), earlier.join(", "));
                    format!("{command}\n  kvstore {ours}\n  Redis {theirs}\n  after {earlier}")
                });
                is_diverged = true;
                break;
            }
            if let (Some(longest), WireReply::Line(':', length)) = (lengths.get_mut(&*name), theirs)
            {
                *longest = length.parse().unwrap_or(0).max(*longest);
            }
        }
    }
    assert!(
        differences.is_empty(),
        "with the seed {seed}:\n{}",
        differences.into_values().collect::<Vec<_>>().join("\n")
    );
    lengths.into_values().min().unwrap_or(0)
}

#[test]
fn random_commands_match_redis_in_resp2() {
    let (server, _dir) = start(&[]);
    compare(port(&server), "2", CommandMix::Everything, 1, 50_000);
}

#[test]
fn random_commands_match_redis_in_resp3() {
    let (server, _dir) = start(&[]);
    compare(port(&server), "3", CommandMix::Everything, 2, 50_000);
}

#[test]
fn random_commands_on_groups_and_small_families_match_redis() {
    for (version, seed, pages) in [("2", 7, &SMALL_PAGES[..]), ("3", 8, &[])] {
        let (server, _dir) = start(&[pages, &["--collect-every-ms", "200"]].concat());
        compare(port(&server), version, CommandMix::Families, seed, 15_000);
    }
}

/// Sends random collection commands to this server and to Redis, and compares the replies.
/// `commands` is their total number. Half of them use RESP2 and half use RESP3.
fn compare_collections(mix: CommandMix, first_seed: u64, commands: usize) {
    let has_small_pages = mix == CommandMix::CheckedCollections;
    let pages: &[&str] = if has_small_pages { &SMALL_PAGES } else { &[] };
    let (server, _dir) = start(&[pages, &["--collect-every-ms", "200"]].concat());
    for (version, seed) in [("2", first_seed), ("3", first_seed + 1)] {
        let length = compare(port(&server), version, mix, seed, commands / 2);
        // A collection with more than 128 elements is paged at any page size.
        let required = if has_small_pages { 50 } else { 129 };
        assert!(length >= required, "one type of collection reached only {length} elements");
    }
}

#[test]
fn large_collections_match_redis() {
    compare_collections(CommandMix::LargeCollections, 3, 10_000);
}

#[test]
fn collections_with_small_pages_match_redis_after_every_write() {
    compare_collections(CommandMix::CheckedCollections, 5, 4_000);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn long_run_with_default_pages_matches_redis() {
    let (server, _dir) = start(&[]);
    compare(port(&server), "2", CommandMix::Everything, 101, 50_000);
    compare(port(&server), "3", CommandMix::Everything, 102, 50_000);
    compare_collections(CommandMix::LargeCollections, 103, 150_000);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn long_run_with_small_pages_matches_redis() {
    compare_collections(CommandMix::CheckedCollections, 105, 250_000);
}

/// Each string is a pipeline. A `+` after a command's name is not sent. It tells the test to read
/// one more reply, because commands such as `SUBSCRIBE a b` send one reply per channel.
const FIXED_PIPELINES: &[&str] = &[
    "SUBSCRIBE+ a b; PSUBSCRIBE a*; PING; PING x; GET k; SUBSCRIBE a; UNSUBSCRIBE a; UNSUBSCRIBE; \
     PUNSUBSCRIBE x; PUNSUBSCRIBE; UNSUBSCRIBE; PING",
    "SUNSUBSCRIBE; SUBSCRIBE a; SSUBSCRIBE+ a b; SSUBSCRIBE a; PSUBSCRIBE a*; UNSUBSCRIBE; \
     PUNSUBSCRIBE; GET k; PING; SUNSUBSCRIBE x; SUNSUBSCRIBE a; SUNSUBSCRIBE; PING; SSUBSCRIBE",
    "MULTI; MULTI; WATCH a; SET a 1; EXEC; MULTI; EXEC x; EXEC; MULTI; RESET; EXEC",
    "SET a 1 PXAT 5; EXISTS a; SET a 1; GETEX a EXAT 5; EXISTS a; SET a 1; SET a 2 EXAT 5 GET; \
     GET a",
    "SET a 1; MULTI; INCR a; NOPE; EXEC; GET a; MULTI; INCR a; LPOP a; EXEC; SELECT 1; GET a; \
     MULTI; SELECT 0; EXEC; GET a; SELECT 99; MULTI; DEL a; DISCARD; EXEC; GET; INCR a",
    "SADD s a , ],[ :; SISMEMBER s ,; SREM s ,; SISMEMBER s ,; SADD s \" \\; SMISMEMBER s a \" \\ \
     ,; ZADD z 1 [ 2 , 3 ],[ 4 1; ZMSCORE z 1 2 , ],[; HSET h a , : b; HSET h a long; HMGET h , \
     : a b; HSET h : \"; HGETALL h",
    "WAIT 0 0; WAIT x 0; WAIT 0 -1; SET a 1; PFADD a x; PFCOUNT a; PFADD p a b c; GET p",
    "RPUSH l a; OBJECT REFCOUNT l; OBJECT FREQ l; OBJECT REFCOUNT absent; OBJECT FREQ absent; \
     OBJECT IDLETIME absent; OBJECT IDLETIME; OBJECT REFCOUNT l l",
    "MULTI; SET r 1; RANDOMKEY; FLUSHDB; RANDOMKEY; DBSIZE; EXEC",
    "HELLO 4; HELLO x; HELLO 3 SETNAME; HELLO 3 AUTH nobody x; AUTH x; AUTH default x; AUTH a b \
     c; CLUSTER NODES",
    "SCRIPT LOAD return(1); SCRIPT EXISTS 00 ff; EVALSHA 00 0; EVAL return(1) 2 a; EVAL return(1) \
     -1; EVAL return(1) x; SCRIPT FLUSH now",
    "CLIENT SETNAME pool; CONFIG GET timeout; CONFIG GET replica-read-only; GET tie; SET probe 1 \
     PX 900000 NX; ECHO id; SUBSCRIBE config; PING",
    "COMMAND GETKEYS MSET a 1 b 2; COMMAND GETKEYS EVAL x 1 k v; COMMAND GETKEYS PING x; COMMAND \
     LIST FILTERBY PATTERN hsetn*",
    "COMMAND GETKEYS BLPOP a b 0; COMMAND GETKEYS LMPOP 2 a b LEFT; COMMAND GETKEYS BLMPOP 0 1 a \
     LEFT; COMMAND GETKEYS XREAD COUNT 1 STREAMS a b 0 0; COMMAND GETKEYS SMOVE a b c; COMMAND \
     GETKEYS BLMOVE a b LEFT LEFT 0",
    "MULTI; BLPOP l 0; BRPOPLPUSH l m 0; BLMOVE l m LEFT LEFT 0; BLMPOP 0 1 l LEFT; BZPOPMIN z 0; \
     XREAD BLOCK 0 STREAMS t $; RPUSH l a; BRPOP l 0; EXEC",
    "XADD t 99999999999999-18446744073709551614 f v; XADD t * f v; \
     XADD t * f v; XTRIM t MAXLEN 0; TYPE t; XLEN t; XADD t 5 f v; XADD t \
     18446744073709551615-18446744073709551615 f v; XADD t * f v; XREAD STREAMS t \
     18446744073709551615-18446744073709551615",
    "RPUSH l a; EXPIREAT l 4102444800; RPUSH l b; LMOVE l l LEFT RIGHT; EXPIRETIME l; LPOP l; \
     RPOPLPUSH l l; EXPIRETIME l; LPOP l; RPUSH l c; EXPIRETIME l",
    "SADD s a; EXPIREAT s 4102444800; SMOVE s s a; EXPIRETIME s; WATCH s; SADD s a; SREM s b; \
     MULTI; EXEC; WATCH s; SADD s b; MULTI; EXEC; SET s 1 KEEPTTL; GET s; EXPIRETIME s",
    "ZADD z inf a; ZINCRBY z -inf a; ZADD z INCR -inf a; ZADD z 1 b nan c; ZCARD z; SPOP z; SADD \
     s a; SPOP s; EXISTS s",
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
    "return {struct.pack('>I2<i4sc2d', 258, -2, 'ab', 'xyz', 1.5), struct.size('!4bi'), \
     struct.unpack('Bc0>h', '\\2ab\\255\\254')}",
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
