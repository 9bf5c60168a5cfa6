//! Compares every function that a script can reach with a real Redis. A call must return the same
//! values or fail on both servers, unless kvstore gives one of the [`REFUSALS`].

use std::collections::BTreeSet;

use kvstore_testkit::RedisServer;

use super::lua_rows::{ROWS, STATEMENTS};
use crate::{
    redis_protocol::script_library::SHOW,
    support::resp_client::{RespClient, start},
};

/// Each of these replaces `$N` in a row. The list omits numbers whose low 32 bits are a large count,
/// with which Redis would run for minutes.
const NUMBERS: &str = "0|1|2|3|7|-1|-2|-7|0.5|2.7|-1.5|'2'|' 0x2 '|2^32|2^32 + 2|-2^32 + 1|\
    2^40 + 3|-2^40|2^53|2^63|1e300|1/0|-1/0|nil|false|'x'";
/// Each of these replaces `$B` in a row whose function takes no time for a large count.
const BOUNDARIES: &str = "2^30|2^31 - 1|2^31|2^31 + 1|-2^31|-2^31 - 1|1e10|1800000000137";
/// Every function also gets these arguments.
const UNUSUAL_ARGUMENTS: &str = "|nil|{}|true|'x'|-1|2^40|nil, nil|{}, {}|'x', 'x'";

/// The errors for calls that Redis accepts.
const REFUSALS: &[&str] = &[
    "has no integer representation",
    "zero byte",
    "Redis has no character class",
    "invalid use of '%' in replacement string",
    "too many results to unpack",
    "found invalid number",
    "invalid format option",
    "Redis misreads the sign",
    "missing argument #1",
    "to 'char' (invalid value)",
    "to 'select' (index out of range)",
    "to 'tonumber' (base out of range)",
    "to 'xpcall' (function expected",
];

/// The functions of Luau that Redis does not have.
const EXTENSIONS: &str = "math.clamp math.isfinite math.isinf math.isnan math.lerp math.map \
    math.noise math.round math.sign string.pack string.packsize string.unpack table.clear \
    table.clone table.create table.find table.freeze table.isfrozen table.pack table.unpack";
/// The functions of Redis that kvstore does not have, so that a call fails.
const MISSING: &str = "coroutine.create coroutine.resume coroutine.running coroutine.status \
    coroutine.wrap coroutine.yield getfenv load loadstring newproxy redis.acl_check_cmd \
    redis.breakpoint redis.debug redis.setresp setfenv string.dump table.setn __redis__err__handler";
/// The functions that Redis 8 has, but Redis 7.0 does not.
const NEWER: [&str; 2] = ["cjson.decode_array_with_array_mt", "os.clock"];

const LIST_FUNCTIONS: &str = "local names = {}
    for name, value in pairs(_G) do
        if type(value) == 'function' then names[#names + 1] = name end
        if type(value) == 'table' and value ~= _G and name ~= 'server' then
            for member, field in pairs(value) do
                if type(field) == 'function' then names[#names + 1] = name .. '.' .. member end
            end
        end
    end
    return table.concat(names, ' ')";

/// Each expression gets the same random numbers, and its own settings for `cjson`.
const HELPERS: &str = "
    local function try(expression)
        math.randomseed(7)
        local succeeded, result = pcall(expression, cjson.new and cjson.new() or cjson)
        return succeeded and result or 'error: ' .. show(result)
    end
    local function same(value) return value end
    local function kinds(...)
        local names = {}
        for index = 1, select('#', ...) do names[index] = type((select(index, ...))) end
        return names
    end
    local function collect(...)
        local found = {}
        for first, second in ... do found[#found + 1] = {first, second} end
        return found
    end
    local function changed(change) return function(...) return (...), change(...) end end ";

struct Servers {
    ours: RespClient,
    theirs: RespClient,
}

impl Servers {
    /// Returns a line for each expression whose results differ.
    fn differences(&mut self, expressions: &[String]) -> Vec<String> {
        let mut differences = Vec::new();
        for batch in expressions.chunks(200) {
            let calls = batch
                .iter()
                .map(|expression| format!("try(function(cjson) return show({expression}) end),\n"));
            let calls = String::from_iter(calls);
            let script = format!("{SHOW} {HELPERS} return table.concat({{{calls}}}, '\\n')");

            let ours = self.ours.eval(&script);
            let theirs = self.theirs.eval(&script);
            assert_eq!(theirs.lines().count(), batch.len(), "{theirs}");
            assert_eq!(ours.lines().count(), batch.len(), "{ours} for {:?}", batch.first());

            for (expression, (ours, theirs)) in batch.iter().zip(ours.lines().zip(theirs.lines())) {
                let is_refused = REFUSALS.iter().any(|text| ours.contains(text));
                let may_fail = is_refused || theirs.starts_with("error: ");
                if ours != theirs && !(ours.starts_with("error: ") && may_fail) {
                    differences.push(format!("{expression}: {ours}, Redis {theirs}"));
                }
            }
        }
        differences
    }
}

fn functions(server: &mut RespClient) -> BTreeSet<String> {
    server.eval(LIST_FUNCTIONS).split(' ').map(String::from).collect()
}

/// Returns the expressions of one row for one of its functions.
fn expressions(name: &str, form: &str, argument_lists: &str) -> Vec<String> {
    let mut lists = Vec::new();
    for list in argument_lists.split('|').chain(UNUSUAL_ARGUMENTS.split('|')) {
        if list.contains("$N") {
            lists.extend(NUMBERS.split('|').map(|number| list.replace("$N", number)));
        } else if list.contains("$B") {
            let numbers = NUMBERS.split('|').chain(BOUNDARIES.split('|'));
            lists.extend(numbers.map(|number| list.replace("$B", number)));
        } else {
            lists.push(list.to_owned());
        }
    }

    // Luau has separate code for calls that name a standard function directly.
    let callees = [name.to_owned(), format!("same({name})")];
    let calls = lists.iter().flat_map(|list| {
        callees.iter().map(move |callee| form.replace("$F", callee).replace("$A", list))
    });
    calls.collect()
}

pub(super) fn compare_library(redis: &RedisServer) {
    let (server, _dir) = start(&[]);
    let ours = RespClient::connect(&server);
    let mut servers = Servers { ours, theirs: RespClient::connect_to_port(redis.port()) };
    let our_functions = functions(&mut servers.ours);
    let their_functions = functions(&mut servers.theirs);

    let mut problems = Vec::new();
    let mut listed = BTreeSet::from_iter(EXTENSIONS.split(' '));
    for (names, form, argument_lists) in ROWS {
        for name in names.split(' ') {
            listed.insert(name);
            if their_functions.contains(name) || !NEWER.contains(&name) {
                problems.extend(servers.differences(&expressions(name, form, argument_lists)));
            }
        }
    }

    for name in &our_functions {
        let is_extension = EXTENSIONS.split(' ').any(|extension| extension == name);
        if !listed.contains(name.as_str()) || is_extension && their_functions.contains(name) {
            problems.push(format!("{name} has no row"));
        }
    }
    for name in their_functions.difference(&our_functions) {
        if !MISSING.split(' ').any(|missing| missing == name) {
            problems.push(format!("{name} is missing"));
        }
    }
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
}

/// Asserts that each script has the same reply, or fails on both servers.
pub(super) fn compare_scripts(redis: &RedisServer, scripts: &[&str]) {
    let (server, _dir) = start(&[]);
    let mut ours = RespClient::connect(&server);
    let mut theirs = RespClient::connect_to_port(redis.port());

    let mut differences = Vec::new();
    for script in scripts {
        let [ours, theirs] = [&mut ours, &mut theirs].map(|server| server.eval(script));
        if ours != theirs && !(ours.starts_with("-ERR") && theirs.starts_with("-ERR")) {
            differences.push(format!("{script:?}: {ours:?}, Redis {theirs:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn every_function_matches_redis() {
    compare_library(&RedisServer::start(&[]).expect("Redis"));
}

#[test]
fn source_code_means_the_same_as_in_redis() {
    compare_scripts(&RedisServer::start(&[]).expect("Redis"), STATEMENTS);
}

#[test]
fn large_seeds_give_the_numbers_of_redis() {
    let scripts = Vec::from_iter((0..100_u64).map(|step| {
        let seed = 1_800_000_000_000 + step * 137;
        format!("math.randomseed({seed}) return {{math.random(1000), math.random() * 2^53}}")
    }));
    let scripts = Vec::from_iter(scripts.iter().map(String::as_str));
    compare_scripts(&RedisServer::start(&[]).expect("Redis"), &scripts);
}
