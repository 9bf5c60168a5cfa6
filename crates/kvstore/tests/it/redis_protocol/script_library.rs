//! Tests the Lua libraries that scripts can use. `cmsgpack` and `bit` are compared with a real
//! Redis. The other tests cover details that depend on the version or on the number format.

use std::collections::BTreeSet;

use kvstore_testkit::RedisServer;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::support::resp_client::{RespClient, assert_starts_with, start};

/// Defines `show`, which prints its arguments as ASCII text. The text does not depend on the order
/// of `pairs` or on the number of digits that `tostring` keeps.
pub(super) const SHOW: &str = r"
    local function show(...)
        local parts = {}
        for index = 1, select('#', ...) do
            local value = select(index, ...)
            if type(value) == 'table' then
                local fields = {}
                for key, field in pairs(value) do fields[#fields + 1] = show(key, field) end
                table.sort(fields)
                parts[index] = '{' .. table.concat(fields, '; ') .. '}'
            elseif type(value) == 'string' and #value > 200 then
                parts[index] = redis.sha1hex(value)
            elseif type(value) == 'string' then
                local function escape(byte) return '\\' .. byte:byte() end
                parts[index] = '<' .. value:gsub('[^ -~]', escape) .. '>'
            elseif type(value) == 'number' then
                parts[index] = value ~= value and 'nan' or string.format('%.17g', value)
            else
                parts[index] = tostring(value)
            end
        end
        return table.concat(parts, ', ')
    end ";

/// Evaluates each Lua expression on this server and on Redis, and asserts that the results or the
/// errors are the same.
fn assert_matches_redis(expressions: impl IntoIterator<Item = String>) {
    let ((server, _dir), redis) = (start(&[]), RedisServer::start(&[]).expect("Redis"));
    let (mut ours, mut theirs) =
        (RespClient::connect(&server), RespClient::connect_to_port(redis.port()));
    let (expressions, mut differences) = (Vec::from_iter(expressions), Vec::new());
    for batch in expressions.chunks(50) {
        let calls = batch.iter().map(|expression| {
            format!("select(2, pcall(function() return show({expression}) end)),\n")
        });
        let script = format!("{SHOW} return table.concat({{{}}}, '\\n')", String::from_iter(calls));
        let (ours, theirs) = (ours.eval(&script), theirs.eval(&script));
        assert_eq!([ours.split('\n').count(), theirs.split('\n').count()], [batch.len(); 2]);
        assert!(!theirs.starts_with("-ERR"), "{theirs}");
        for (expression, (ours, theirs)) in batch.iter().zip(ours.lines().zip(theirs.lines())) {
            if ours != theirs {
                differences.push(format!("{expression}: {ours}, Redis {theirs}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns a Lua string literal.
fn literal(bytes: &[u8]) -> String {
    format!("'{}'", String::from_iter(bytes.iter().map(|byte| format!("\\{byte}"))))
}

#[test]
fn cmsgpack_packs_like_redis() {
    let others = "|nil|true, false|nil, 1, nil|0 * -tonumber('1')|0.5|0.1|1e300|2^64|-2^63|1/0|-1/0|\
        '\\0\\255'|type|cjson.null|{}|{{}}|{1, 'a', {true}}|{a = {b = 1.5}}|{[2] = 1}|{[0] = 1}|\
        {[1.5] = 1}|{[-1] = 1}|{[2^40] = 1}|{[true] = false}|{[{1}] = 2}|{[2] = 'b', [1] = 'a'}|\
        setmetatable({1}, {__index = type, __len = type})|\
        (function() local t = {} t[1] = t return t end)()|\
        (function() local t = {} t.a = t return t end)()";
    let mut values: Vec<String> = others.split('|').map(Into::into).collect();
    for power in [5, 7, 8, 15, 16, 31, 32, 53] {
        values.push(format!("2^{power} - 1, 2^{power}, -2^{power}, -2^{power} - 1"));
    }
    for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        values.push(format!("('x'):rep({length})"));
    }
    let mut expressions = Vec::new();
    for value in values {
        expressions.push(format!("cmsgpack.pack({value})"));
        expressions.push(format!("cmsgpack.unpack(cmsgpack.pack({value}))"));
    }
    // The order of a map's keys can differ, so only its header and its size are compared.
    for length in [15, 16, 65_535, 65_536] {
        expressions.push(format!(
            "(function() local list, map = {{}}, {{}} for i = 1, {length} do list[i], map[-i] = i, \
             i end list, map = cmsgpack.pack(list), cmsgpack.pack(map) return list, \
             map:sub(1, {length} < 16 and 1 or 3), #map, #cmsgpack.unpack(list) end)()"
        ));
    }
    expressions.push("cmsgpack.unpack(cmsgpack.pack({1, nil, 3, a = 1}, 0/0))".into());
    assert_matches_redis(expressions);
}

#[test]
fn cmsgpack_unpacks_like_redis() {
    let mut inputs: Vec<Vec<u8>> = Vec::new();
    for marker in 0..=u8::MAX {
        inputs.extend([
            vec![marker],
            [&[marker, 0, 0, 0, 2][..], &[1; 32]].concat(),
            [&[marker][..], &[0xFE; 8]].concat(),
        ]);
    }
    // `job` resembles the packed arguments of a BullMQ job. Test it truncated at every length, and
    // with one random byte changed.
    let job = b"\x96\xA5bull:\xC0\xCB\x42\x79\x3A\x10\x20\x30\x40\x00\xDE\x00\x02\xA1a\xC3\xA1b\
        \x92\xD1\xFF\x00\xCA\x3F\xC0\x00\x00\xD9\x02id\xCF\x00\x00\x01\x93\xA1\x02\x03\x04";
    inputs.extend((0..=job.len()).map(|length| job.iter().copied().take(length).collect()));
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        let mut input = job.to_vec();
        input[random.random_range(0..job.len())] = random.random();
        inputs.push(input);
    }
    inputs.extend([b"\x81\xC0\x01".into(), b"\x81\xCA\x7F\xC0\x00\x00\x01".into()]);
    // Redis's error for an invalid table key has no script position. kvstore's error has one unless
    // `pcall` calls the function directly, so use `pcall` to make the two errors equal.
    let mut expressions: Vec<String> =
        inputs.iter().map(|input| format!("pcall(cmsgpack.unpack, {})", literal(input))).collect();
    let stream = literal(b"\x01\xC0\x92\x02\x03\xA1x");
    for offset in ["nil", "-1", "0", "1", "2.9", "'3'", "6", "7", "8", "false", "'x'"] {
        expressions.push(format!("cmsgpack.unpack_one({stream}, {offset})"));
        for limit in ["nil", "-1", "0", "0.5", "1", "'2'", "4", "100", "{}"] {
            expressions.push(format!("cmsgpack.unpack_limit({stream}, {limit}, {offset})"));
        }
    }
    for function in ["unpack", "unpack_one", "unpack_limit"] {
        for arguments in ["", "nil", "{}, 1", "12", "12, 1", "''", "'', 1", "'\\193', 1"] {
            expressions.push(format!("cmsgpack.{function}({arguments})"));
        }
    }
    assert_matches_redis(expressions);
}

#[test]
fn bit_operations_match_redis() {
    let numbers = "0|1|-1|0.5|1.5|2.5|-1.5|31|32|33|-4|0x12345678|2^31 - 1|2^31|2^32 + 5|\
        -2^31 - 1|1798326000123 * 4096 + 7|2^51|-2^51 - 3|2^53 + 2|-1e18|1e300|1/0|'12'|' 0x1F '";
    let invalid = "|nil|'x'|{}|1, nil|1, true|true, true|1, 'x', {}|1, 2, 4, 8";
    let mut expressions = Vec::new();
    for function in "tobit bnot bswap tohex band bor bxor lshift rshift arshift rol ror".split(' ')
    {
        let mut add = |arguments: &str| expressions.push(format!("bit.{function}({arguments})"));
        invalid.split('|').for_each(&mut add);
        for number in numbers.split('|') {
            add(number);
            add(&format!("{number}, 3"));
            // Older versions of Redis crash if `tohex` gets -2^31 as the number of digits.
            if (function, number) != ("tohex", "2^31") {
                add(&format!("0x9ABCDEF1, {number}"));
            }
        }
    }
    assert_matches_redis(expressions);
}

#[test]
fn cmsgpack_and_bit_are_bounded_and_read_only() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.eval("return bit.tohex(255, -2^31)"), "000000FF");
    assert_eq!(wire.eval("return #cmsgpack.unpack(('\\145'):rep(1000) .. '\\1')"), ":1");
    assert_starts_with(
        &wire.eval("return cmsgpack.unpack(('\\145'):rep(1001) .. '\\1')"),
        "-ERR user_script:1: Input is nested more than 1000 levels deep.",
    );
    for change in ["cmsgpack.pack = 1", "bit.band = 1"] {
        assert!(wire.eval(change).contains("readonly table"), "{change}");
    }
    assert!(wire.eval("return bit32.band(1, 1)").contains("nonexistent global variable"));
}

fn random_numbers() -> impl Iterator<Item = f64> {
    let mut random = StdRng::seed_from_u64(1);
    (0..500).map(move |_| random.random::<f64>() * 10_f64.powi(random.random_range(-30..30)))
}

#[test]
fn json_numbers_have_the_digits_of_redis() {
    assert_matches_redis(random_numbers().map(|number| format!("cjson.encode({number:?})")));
}

#[test]
fn numbers_keep_all_their_digits_in_commands() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let numbers = Vec::from_iter(random_numbers());
    let echoed = wire.eval(&format!(
        "local list = cjson.decode('{numbers:?}') \
         for i, number in ipairs(list) do list[i] = redis.call('ECHO', number) end return list"
    ));
    let echoed: Vec<f64> = echoed
        .trim_matches(['[', ']'])
        .split(' ')
        .map(|number| number.parse().expect("a number"))
        .collect();
    assert_eq!(echoed, numbers);
    assert_eq!(
        wire.eval(
            "return {redis.call('ECHO', 1e-17), redis.call('ECHO', 2^62), redis.call('ECHO', -0)}"
        ),
        "[1e-17 4611686018427387904 0]"
    );
}

#[test]
fn settings_and_errors_do_not_outlive_a_script() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    // Each thread has its own interpreter, and a script may run on any thread. Repeat the script,
    // so that it reuses an interpreter that it has run on before.
    for _ in 0..20 {
        assert_eq!(
            wire.eval(
                "local before = cjson.encode_max_depth() cjson.encode_max_depth(1) return before"
            ),
            ":1000"
        );
    }
    assert_starts_with(&wire.eval("error({})"), "-ERR unknown error script: ");
    assert_starts_with(
        &wire.eval("\nreturn string.format('%d', {})"),
        "-ERR user_script:2: invalid argument #2",
    );
}

#[test]
fn zero_byte_does_not_end_a_script() {
    let (server, _dir) = start(&[]);
    let reply = RespClient::connect(&server).eval("return 1\0 + 1");
    assert_starts_with(&reply, "-ERR Error compiling script");
}

#[test]
fn seed_does_not_outlive_a_script() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let draw = "EVAL return(math.random(1e9)..':'..math.random(1e9)) 0";

    let mut draws = BTreeSet::new();
    for _ in 0..20 {
        let block = format!("MULTI; EVAL math.randomseed(42) 0; {draw}; {draw}; EXEC; {draw}");
        let replies = wire.query(&block);
        draws.extend(replies.split([' ', ']']).filter(|part| part.contains(':')).map(String::from));
    }
    assert_eq!(draws.len(), 60);
}

/// The script is repeated with a larger heap, and on a blocking thread.
#[test]
fn repeated_script_draws_the_same_numbers() {
    let (server, _dir) = start(&["--log", "kvstore_resp::lua::interpreter=debug"]);
    let mut wire = RespClient::connect(&server);
    let drawn = wire.eval(
        "local number = math.random(1e9) .. '-' .. math.random(1e9) \
         redis.log(redis.LOG_WARNING, 'drawn', number) return #('x'):rep(3e6) and number",
    );

    let log = server.stop();
    let attempts = log.matches("drawn ").count();
    assert!(attempts > 1, "{log}");
    assert_eq!(log.matches(&format!("drawn {drawn}")).count(), attempts, "{log}");
}

/// Dramatiq doubles the size of a table until `pcall` reports that it cannot be unpacked.
#[test]
fn script_catches_the_limit_of_unpack() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.eval("return select('#', unpack({}, 1, 250000))"), ":250000");
    for arguments in ["{}, 1, 250001", "{}, '0', '250000'", "table.create(250001, 0)"] {
        assert_eq!(wire.eval(&format!("return pcall(unpack, {arguments}) or 'caught'")), "caught");
    }
    assert_starts_with(
        &wire.eval("return table.unpack({}, 1, 2^30)"),
        "-ERR user_script:1: too many results to unpack",
    );
}
