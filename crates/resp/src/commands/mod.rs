//! The command table. Each row has a command's name, arity, kind and key positions, the data it
//! must read for each key, and its handler.

mod bitfield;
mod client;
mod collections;
mod counters;
mod expiry;
mod hashes;
mod info;
mod keys;
mod lists;
mod publish;
mod scan;
mod scripts;
mod server;
mod sets;
mod sorted_ranges;
mod sorted_sets;
pub(crate) mod streams;
mod strings;
pub(crate) mod subcommands;
mod values;

use std::sync::LazyLock;

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_types::CollectionKind::{List, Set, SortedSet, Stream};

pub(crate) use self::{
    collections::parse_timeout, counters::increment_of, expiry::plain_ttl, info::KeyCounts,
    scan::flushed_databases, strings::plain_puts, subcommands::check_subcommand,
};
use self::{
    lists::ListEnd::{Left, Right},
    sorted_ranges::RangeBy,
};
use crate::{
    error::CommandError,
    handler::command::{
        CommandContext, CommandKind, CommandResult, CommandSpec, CommandTable, KeyPositions,
    },
    protocol::reply::Reply,
};

pub(crate) static COMMAND_TABLE: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::new(SPECS));

macro_rules! commands {
    ($($name:literal $arity:literal $kind:ident $keys:ident $need:ident $handler:expr;)*) => {
        &[$(CommandSpec { name: $name, arity: $arity, kind: CommandKind::$kind, keys: KeyPositions::$keys, read_requirement: ReadRequirement::$need, handler: $handler },)*]
    };
}

/// `GET` and `SET` must come first, because `CommandTable::find` hard-codes their indexes.
const SPECS: &[CommandSpec] = commands! {
    "get"           2 Get      First    Value   strings::get;
    "set"          -3 Write    First    Value   strings::set;
    "setex"         4 Write    First    Nothing strings::setex;
    "psetex"        4 Write    First    Nothing strings::psetex;
    "setnx"         3 Write    First    Header  strings::setnx;
    "getset"        3 Write    First    Value   strings::getset;
    "getdel"        2 Write    First    Value   strings::getdel;
    "getex"        -2 Write    First    Value   strings::getex;
    "mget"         -2 Read     All      Value   strings::mget;
    "mset"         -3 Write    Pairs    Nothing strings::mset;
    "msetnx"       -3 Write    Pairs    Header  strings::msetnx;
    "append"        3 Write    First    Value   strings::append;
    "strlen"        2 Read     First    Value   strings::strlen;
    "getrange"      4 Read     First    Value   strings::getrange;
    "substr"        4 Read     First    Value   strings::getrange;
    "setrange"      4 Write    First    Value   strings::setrange;
    "incr"          2 Write    First    Value   |context, arguments| counters::increment(context, "incr", arguments);
    "decr"          2 Write    First    Value   |context, arguments| counters::increment(context, "decr", arguments);
    "incrby"        3 Write    First    Value   |context, arguments| counters::increment(context, "incrby", arguments);
    "decrby"        3 Write    First    Value   |context, arguments| counters::increment(context, "decrby", arguments);
    "incrbyfloat"   3 Write    First    Value   counters::incrbyfloat;
    "bitfield"     -2 Write    First    Value   bitfield::bitfield;
    "bitfield_ro"  -2 Read     First    Value   bitfield::bitfield_ro;

    "del"          -2 Write    All      Header  keys::del;
    "unlink"       -2 Write    All      Header  keys::del;
    "exists"       -2 Read     All      Header  keys::exists;
    "touch"        -2 Read     All      Header  keys::exists;
    "type"          2 Read     First    Value   keys::type_of;
    "rename"        3 Write    FirstTwo Value   keys::rename;
    "renamenx"      3 Write    FirstTwo Value   keys::renamenx;
    "copy"         -3 CrossDb  FirstTwo Header  keys::copy;
    "move"          3 CrossDb  First    Value   keys::move_key;
    "randomkey"     1 Listing  None     Nothing scan::randomkey;
    "keys"          2 Listing  None     Nothing scan::keys;
    "scan"         -2 Listing  None     Nothing scan::scan;
    "dbsize"        1 Listing  None     Nothing scan::dbsize;
    "flushdb"      -1 Flush    None     Nothing |context, arguments| scan::flush(context, "flushdb", arguments);
    "flushall"     -1 Flush    None     Nothing |context, arguments| scan::flush(context, "flushall", arguments);

    "expire"       -3 Write    First    Value   |context, arguments| expiry::expire(context, "expire", expiry::EX, arguments);
    "pexpire"      -3 Write    First    Value   |context, arguments| expiry::expire(context, "pexpire", expiry::PX, arguments);
    "expireat"     -3 Write    First    Value   |context, arguments| expiry::expire(context, "expireat", expiry::EXAT, arguments);
    "pexpireat"    -3 Write    First    Value   |context, arguments| expiry::expire(context, "pexpireat", expiry::PXAT, arguments);
    "ttl"           2 Read     First    Header  |context, arguments| expiry::ttl(context, expiry::EX, arguments);
    "pttl"          2 Read     First    Header  |context, arguments| expiry::ttl(context, expiry::PX, arguments);
    "expiretime"    2 Read     First    Header  |context, arguments| expiry::ttl(context, expiry::EXAT, arguments);
    "pexpiretime"   2 Read     First    Header  |context, arguments| expiry::ttl(context, expiry::PXAT, arguments);
    "persist"       2 Write    First    Value   expiry::persist;

    "hset"         -4 Write    First    Value   |context, arguments| hashes::hset(context, "hset", arguments);
    "hmset"        -4 Write    First    Value   |context, arguments| hashes::hset(context, "hmset", arguments).map(|_| Reply::OK);
    "hsetnx"        4 Write    First    Value   hashes::hsetnx;
    "hget"          3 Read     First    Value   hashes::hget;
    "hmget"        -3 Read     First    Value   hashes::hmget;
    "hgetall"       2 Read     First    Value   hashes::hgetall;
    "hdel"         -3 Write    First    Value   hashes::hdel;
    "hexists"       3 Read     First    Value   hashes::hexists;
    "hlen"          2 Read     First    Value   hashes::hlen;
    "hkeys"         2 Read     First    Value   hashes::hkeys;
    "hvals"         2 Read     First    Value   hashes::hvals;
    "hstrlen"       3 Read     First    Value   hashes::hstrlen;
    "hincrby"       4 Write    First    Value   hashes::hincrby;
    "hincrbyfloat"  4 Write    First    Value   hashes::hincrbyfloat;
    "hscan"        -3 Read     First    Value   hashes::hscan;

    "lpush"            -3 Write    First        Value |context, arguments| lists::push(context, Left, false, arguments);
    "rpush"            -3 Write    First        Value |context, arguments| lists::push(context, Right, false, arguments);
    "lpushx"           -3 Write    First        Value |context, arguments| lists::push(context, Left, true, arguments);
    "rpushx"           -3 Write    First        Value |context, arguments| lists::push(context, Right, true, arguments);
    "lpop"             -2 Write    First        Value |context, arguments| lists::pop(context, Left, arguments);
    "rpop"             -2 Write    First        Value |context, arguments| lists::pop(context, Right, arguments);
    "llen"              2 Read     First        Value |context, arguments| collections::length(context, List, arguments);
    "lindex"            3 Read     First        Value lists::lindex;
    "lrange"            4 Read     First        Value lists::lrange;
    "lpos"             -3 Read     First        Value lists::lpos;
    "lset"              4 Write    First        Value lists::lset;
    "linsert"           5 Write    First        Value lists::linsert;
    "lrem"              4 Write    First        Value lists::lrem;
    "ltrim"             4 Write    First        Value lists::ltrim;
    "lmove"             5 Write    FirstTwo     Value lists::lmove;
    "rpoplpush"         3 Write    FirstTwo     Value lists::rpoplpush;
    "lmpop"            -4 Write    CountedFirst Value |context, arguments| lists::multi_pop(context, false, arguments);
    "blpop"            -3 Blocking AllButLast   Value |context, arguments| lists::blocking_pop(context, Left, arguments);
    "brpop"            -3 Blocking AllButLast   Value |context, arguments| lists::blocking_pop(context, Right, arguments);
    "blmove"            6 Blocking FirstTwo     Value lists::lmove;
    "brpoplpush"        4 Blocking FirstTwo     Value lists::rpoplpush;
    "blmpop"           -5 Blocking Counted      Value |context, arguments| lists::multi_pop(context, true, arguments);

    "sadd"             -3 Write    First        Value sets::sadd;
    "srem"             -3 Write    First        Value |context, arguments| collections::remove_members(context, Set, arguments);
    "scard"             2 Read     First        Value |context, arguments| collections::length(context, Set, arguments);
    "sismember"         3 Read     First        Value sets::sismember;
    "smismember"       -3 Read     First        Value sets::smismember;
    "spop"             -2 Write    First        Value sets::spop;
    "srandmember"      -2 Read     First        Value sets::srandmember;
    "smove"             4 Write    FirstTwo     Value sets::smove;
    "sunion"           -2 Read     All          Value sets::sunion;
    "sinter"           -2 Read     All          Value sets::sinter;
    "sdiff"            -2 Read     All          Value sets::sdiff;
    "smembers"          2 Read     First        Value sets::sunion;
    "sscan"            -3 Read     First        Value |context, arguments| collections::scan(context, Set, arguments);

    "zadd"             -4 Write    First        Value |context, arguments| sorted_sets::zadd(context, false, arguments);
    "zincrby"           4 Write    First        Value |context, arguments| sorted_sets::zadd(context, true, arguments);
    "zrem"             -3 Write    First        Value |context, arguments| collections::remove_members(context, SortedSet, arguments);
    "zcard"             2 Read     First        Value |context, arguments| collections::length(context, SortedSet, arguments);
    "zscore"            3 Read     First        Value sorted_sets::zscore;
    "zmscore"          -3 Read     First        Value sorted_sets::zmscore;
    "zrank"            -3 Read     First        Value |context, arguments| sorted_sets::zrank(context, false, arguments);
    "zrevrank"         -3 Read     First        Value |context, arguments| sorted_sets::zrank(context, true, arguments);
    "zscan"            -3 Read     First        Value |context, arguments| collections::scan(context, SortedSet, arguments);
    "zpopmin"          -2 Write    First        Value |context, arguments| sorted_sets::zpop(context, false, arguments);
    "zpopmax"          -2 Write    First        Value |context, arguments| sorted_sets::zpop(context, true, arguments);
    "bzpopmin"         -3 Blocking AllButLast   Value |context, arguments| sorted_sets::bzpop(context, false, arguments);
    "bzpopmax"         -3 Blocking AllButLast   Value |context, arguments| sorted_sets::bzpop(context, true, arguments);
    "zcount"            4 Read     First        Value |context, arguments| sorted_ranges::zcount(context, RangeBy::Score, arguments);
    "zlexcount"         4 Read     First        Value |context, arguments| sorted_ranges::zcount(context, RangeBy::Member, arguments);
    "zrange"           -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, None, arguments);
    "zrevrange"        -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, Some((RangeBy::Rank, true)), arguments);
    "zrangebyscore"    -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, Some((RangeBy::Score, false)), arguments);
    "zrevrangebyscore" -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, Some((RangeBy::Score, true)), arguments);
    "zrangebylex"      -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, Some((RangeBy::Member, false)), arguments);
    "zrevrangebylex"   -4 Read     First        Value |context, arguments| sorted_ranges::zrange(context, Some((RangeBy::Member, true)), arguments);
    "zremrangebyrank"   4 Write    First        Value |context, arguments| sorted_ranges::zremrange(context, RangeBy::Rank, arguments);
    "zremrangebyscore"  4 Write    First        Value |context, arguments| sorted_ranges::zremrange(context, RangeBy::Score, arguments);
    "zremrangebylex"    4 Write    First        Value |context, arguments| sorted_ranges::zremrange(context, RangeBy::Member, arguments);

    "xadd"             -5 Write    First        Value streams::xadd;
    "xtrim"            -4 Write    First        Value streams::xtrim;
    "xsetid"           -3 Write    First        Value streams::xsetid;
    "xdel"             -3 Write    First        Value streams::xdel;
    "xlen"              2 Read     First        Value |context, arguments| collections::length(context, Stream, arguments);
    "xrange"           -4 Read     First        Value |context, arguments| streams::xrange(context, false, arguments);
    "xrevrange"        -4 Read     First        Value |context, arguments| streams::xrange(context, true, arguments);
    "xread"            -4 Blocking Streams      Value streams::xread;

    "multi"         1 Mode     None     Nothing not_in_transaction;
    "exec"          1 Mode     None     Nothing not_in_transaction;
    "discard"       1 Mode     None     Nothing not_in_transaction;
    "watch"        -2 Mode     All      Header  not_in_transaction;
    "unwatch"       1 Session  None     Nothing |_, _| Ok(Reply::OK);

    "eval"         -3 Script   Counted  Value   scripts::eval;
    "evalsha"      -3 Script   Counted  Value   scripts::evalsha;
    "eval_ro"      -3 Script   Counted  Value   scripts::eval_ro;
    "evalsha_ro"   -3 Script   Counted  Value   scripts::evalsha_ro;
    "script"       -2 Script   None     Nothing scripts::script;

    "subscribe"    -2 Mode     None     Nothing not_in_transaction;
    "unsubscribe"  -1 Mode     None     Nothing not_in_transaction;
    "psubscribe"   -2 Mode     None     Nothing not_in_transaction;
    "punsubscribe" -1 Mode     None     Nothing not_in_transaction;
    "ssubscribe"   -2 Mode     None     Nothing not_in_transaction;
    "sunsubscribe" -1 Mode     None     Nothing not_in_transaction;
    "publish"       3 Write    None     Nothing publish::publish;
    "spublish"      3 Write    None     Nothing publish::publish;
    "pubsub"       -2 Plain    None     Nothing publish::pubsub;

    "hello"        -1 Session  None     Nothing client::hello;
    "auth"         -2 Session  None     Nothing client::auth;
    "select"        2 Plain    None     Nothing client::select;
    "client"       -2 Session  None     Nothing client::client;
    "readonly"      1 Session  None     Nothing client::readonly;
    "readwrite"     1 Session  None     Nothing client::readwrite;
    "quit"         -1 Mode     None     Nothing not_in_transaction;
    "reset"         1 Mode     None     Nothing not_in_transaction;
    "ping"         -1 Plain    None     Nothing server::ping;
    "echo"          2 Plain    None     Nothing server::echo;
    "time"          1 Plain    None     Nothing server::time;
    "info"         -1 Listing  None     Nothing info::info;
    "monitor"       1 Mode     None     Nothing not_in_transaction;
    "memory"       -2 Read     Second   Header  info::memory;
    "command"      -1 Plain    None     Nothing server::command;
    "config"       -2 Session  None     Nothing server::config;
    "cluster"      -2 Session  None     Nothing |_, _| Err(CommandError::text("ERR This instance has cluster support disabled"));
};

fn not_in_transaction(_: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Err(CommandError::text("ERR Command not allowed inside a transaction"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_name_and_documented() {
        let page = include_str!("../../../../docs/guides/redis.md");
        let list = page.split("\n## ").find(|section| section.starts_with("Commands")).unwrap();
        for spec in SPECS {
            let name = spec.name.to_uppercase();
            assert_eq!(
                COMMAND_TABLE.find(name.as_bytes()).map(|(_, found)| found.name),
                Some(spec.name)
            );
            assert!(
                list.contains(&format!("`{name}`")),
                "docs/guides/redis.md does not list {name}"
            );
        }
    }
}
