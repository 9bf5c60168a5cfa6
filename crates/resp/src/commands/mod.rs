//! The command table. Each row has a command's name, arity, kind and key positions, the data it
//! must read for each key, its flags, its handler and its options. `handler/properties.rs` defines
//! the columns.
//!
//! For example, `"mget" -2 Read All Bytes [Lookup] strings::mget` describes a command that only
//! reads, treats all arguments as keys, and counts toward the keyspace hits and misses.
//!
//! - As in Redis, the arity includes the command's name, and a negative arity is a minimum.
//! - The data to read is `Nothing`, the `Header` (existence, media type and expiry), the value's
//!   `Bytes` without parsing them, or a `Value` that the command may parse.
//! - `needs` and `only_removes` replace the data to read and a flag, depending on the arguments.
//! - `only_reads` lets a call of a write command run as a read, and `reads_undeclared` marks a call
//!   that reads further keys.
//! - `puts` and `patch` express a write in a form that does not require reading the key first.
//! - `steps` estimates extra work, and `is_slow` marks a read that can take as long as a listing.
//! - `member` is the index of the first argument that is usually a member of the collection, and
//!   what to prefetch for it. `MemberUse::Edit` adds the member's leaf, so `ZRANK` uses it too.
//! - `waits` returns the kind of collection that a blocking command waits for, and its timeout.
//! - `action` names what the connection itself does for the command, such as starting a `MULTI`.
//! - `with_source` names the command that takes a script's source instead of its digest.
//!
//! The number that a row passes to `counters`, 1 or -1, says whether the command adds or subtracts.
//!
//! The handlers have a module for each of Redis's command groups. `collections`, `options` and
//! `value_types` have the code that several groups share.

mod bitmaps;
mod clients;
mod collections;
mod geo;
mod hashes;
mod hyperloglogs;
mod keys;
mod lists;
mod options;
mod pubsub;
mod scripting;
mod server;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod value_types;

use std::sync::LazyLock;

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_structures::MemberUse;
use kvstore_types::CollectionKind::{List, Set, SortedSet, Stream};

use self::{
    collections::{
        multi_pop::PopMode,
        ranks::Direction::{Forward, Reverse},
    },
    geo::search_options::SearchCommand,
    hashes::field_ttls,
    lists::{
        IfMissing,
        ListEnd::{Left, Right},
    },
    options::{expire_time, timeouts},
    sorted_sets::{
        algebra::{
            SetOutput::{Card, Members, Store},
            combine,
        },
        bounds::RangeBy,
        combination::SetOperator::{Diff, Inter, Union},
    },
    streams::groups,
};
use crate::{
    error::CommandError,
    handler::{
        command::{CommandContext, CommandResult, CommandSpec},
        properties::{
            CommandFlag, CommandKind, CommandOptions, ConnectionAction as Action, KeyPositions,
        },
        table::CommandTable,
    },
    node::channels::SubscriptionKind::{Channel, Pattern, ShardChannel},
    protocol::reply::Reply,
};

pub(crate) use self::{
    keys::flush::{Protection, flush_audit, flushed_databases},
    server::info::KeyCounts,
    streams::read_options::{ReadCommand, StreamRead},
};

pub(crate) static COMMAND_TABLE: LazyLock<CommandTable> =
    LazyLock::new(|| CommandTable::new(SPECS));

macro_rules! commands {
    ($(
        $name:literal $arity:literal $kind:ident $keys:ident $need:ident [$($flag:ident)*]
        $handler:expr $(, $option:ident: $value:expr)*;
    )*) => {
        &[$(CommandSpec {
            name: $name,
            arity: $arity,
            kind: CommandKind::$kind,
            keys: KeyPositions::$keys,
            read_requirement: ReadRequirement::$need,
            flags: 0 $(| 1 << CommandFlag::$flag as u32)*,
            handler: $handler,
            options: CommandOptions { $($option: Some($value),)* ..CommandOptions::NONE },
        },)*]
    };
}

/// `GET` and `SET` must come first, because `CommandTable::find` hard-codes their indexes.
const SPECS: &[CommandSpec] = commands! {
    "get"           2 Get      First    Bytes   [Lookup] strings::get;
    "set"          -3 Write    First    Bytes   [] strings::set,
        needs: strings::set_options::set_needs, puts: strings::puts::set_puts;
    "setex"         4 Write    First    Nothing [] strings::setex,
        puts: |arguments, now, put| strings::puts::expiring_put(expire_time::EX, arguments, now, put);
    "psetex"        4 Write    First    Nothing [] strings::psetex,
        puts: |arguments, now, put| strings::puts::expiring_put(expire_time::PX, arguments, now, put);
    "setnx"         3 Write    First    Header  [] strings::setnx;
    "getset"        3 Write    First    Bytes   [] strings::getset;
    "getdel"        2 Write    First    Bytes   [OnlyRemoves] strings::getdel;
    "getex"        -2 Write    First    Bytes   [] strings::getex;
    "mget"         -2 Read     All      Bytes   [Lookup] strings::mget;
    "mset"         -3 Write    Pairs    Nothing [] strings::mset, puts: strings::puts::mset_puts;
    "msetnx"       -3 Write    Pairs    Header  [] strings::msetnx;
    "append"        3 Write    First    Value   [] strings::ranges::append;
    "strlen"        2 Read     First    Header  [] strings::strlen;
    "getrange"      4 Read     First    Bytes   [] strings::ranges::getrange;
    "substr"        4 Read     First    Bytes   [] strings::ranges::getrange;
    "setrange"      4 Write    First    Value   [] strings::ranges::setrange, steps: strings::ranges::setrange_steps;
    "lcs"          -3 Read     FirstTwo Value   [] strings::lcs::lcs;
    "incr"          2 Write    First    Value   [] |context, arguments| strings::counters::increment(context, 1, arguments),
        patch: |arguments, _| strings::counters::patch(1, arguments);
    "decr"          2 Write    First    Value   [] |context, arguments| strings::counters::increment(context, -1, arguments),
        patch: |arguments, _| strings::counters::patch(-1, arguments);
    "incrby"        3 Write    First    Value   [] |context, arguments| strings::counters::increment(context, 1, arguments),
        patch: |arguments, _| strings::counters::patch(1, arguments);
    "decrby"        3 Write    First    Value   [] |context, arguments| strings::counters::increment(context, -1, arguments),
        patch: |arguments, _| strings::counters::patch(-1, arguments);
    "incrbyfloat"   3 Write    First    Value   [] strings::counters::incrbyfloat;
    "bitfield"     -2 Write    First    Value   [] bitmaps::bitfield::bitfield;
    "bitfield_ro"  -2 Read     First    Value   [] bitmaps::bitfield::bitfield_ro;
    "setbit"        4 Write    First    Value   [] bitmaps::bitfield::single_bit;
    "getbit"        3 Read     First    Bytes   [] bitmaps::bitfield::single_bit;
    "bitcount"     -2 Read     First    Value   [] bitmaps::bitcount;
    "bitpos"       -3 Read     First    Value   [] bitmaps::bitpos;
    "bitop"        -4 Write    AllButFirst Value [] bitmaps::bitop;
    "pfadd"        -2 Write    First    Value   [] hyperloglogs::pfadd, steps: |_| 4;
    "pfcount"      -2 Read     All      Value   [] hyperloglogs::pfcount, steps: hyperloglogs::steps;
    "pfmerge"      -2 Write    All      Value   [] hyperloglogs::pfmerge, steps: hyperloglogs::steps;

    "del"          -2 Write    All      Header  [Deletes OnlyRemoves] keys::del;
    "unlink"       -2 Write    All      Header  [Deletes OnlyRemoves] keys::del;
    "exists"       -2 Read     All      Header  [] keys::exists;
    "touch"        -2 Read     All      Header  [] keys::exists;
    "type"          2 Read     First    Header  [] keys::type_of;
    "object"       -2 Read     Second   Header  [] keys::object::object, subcommands: &keys::object::OBJECT;
    "rename"        3 Write    FirstTwo Value   [] keys::rename;
    "renamenx"      3 Write    FirstTwo Value   [] keys::renamenx;
    "copy"         -3 CrossDb  FirstTwo Header  [] keys::copy;
    "move"          3 CrossDb  First    Value   [] keys::move_key;
    "sort"         -2 Write    FirstAndSortStore Value [] sort::sort,
        reads_undeclared: sort::has_key_patterns, only_reads: sort::only_reads;
    "sort_ro"      -2 Read     First    Value   [] sort::sort_ro, reads_undeclared: sort::has_key_patterns;
    "randomkey"     1 Listing  None     Nothing [] keys::random_key::randomkey;
    "keys"          2 Listing  None     Nothing [] keys::scan::keys;
    "scan"         -2 Listing  None     Nothing [NodeLocal] keys::scan::scan;
    "dbsize"        1 Listing  None     Nothing [] keys::scan::dbsize;
    "flushdb"      -1 Flush    None     Nothing [NodeLocal OnlyRemoves] keys::flush::flushdb;
    "flushall"     -1 Flush    None     Nothing [AllDatabases NodeLocal OnlyRemoves] keys::flush::flushall;

    "expire"       -3 Write    First    Bytes   [] |context, arguments| keys::ttls::expire(context, "expire", expire_time::EX, arguments),
        needs: keys::ttls::expire_needs, patch: |arguments, now| keys::ttls::patch(expire_time::EX, arguments, now);
    "pexpire"      -3 Write    First    Bytes   [] |context, arguments| keys::ttls::expire(context, "pexpire", expire_time::PX, arguments),
        needs: keys::ttls::expire_needs, patch: |arguments, now| keys::ttls::patch(expire_time::PX, arguments, now);
    "expireat"     -3 Write    First    Bytes   [] |context, arguments| keys::ttls::expire(context, "expireat", expire_time::EXAT, arguments),
        needs: keys::ttls::expire_needs;
    "pexpireat"    -3 Write    First    Bytes   [] |context, arguments| keys::ttls::expire(context, "pexpireat", expire_time::PXAT, arguments),
        needs: keys::ttls::expire_needs;
    "ttl"           2 Read     First    Header  [] |context, arguments| keys::ttls::ttl(context, expire_time::EX, arguments);
    "pttl"          2 Read     First    Header  [] |context, arguments| keys::ttls::ttl(context, expire_time::PX, arguments);
    "expiretime"    2 Read     First    Header  [] |context, arguments| keys::ttls::ttl(context, expire_time::EXAT, arguments);
    "pexpiretime"   2 Read     First    Header  [] |context, arguments| keys::ttls::ttl(context, expire_time::PXAT, arguments);
    "persist"       2 Write    First    Header  [] keys::ttls::persist;

    "hset"         -4 Write    First    Value   [Hash] |context, arguments| hashes::writes::hset(context, "hset", arguments),
        member: (1, MemberUse::Edit);
    "hmset"        -4 Write    First    Value   [Hash] |context, arguments| hashes::writes::hset(context, "hmset", arguments).map(|_| Reply::OK),
        member: (1, MemberUse::Edit);
    "hsetnx"        4 Write    First    Value   [Hash] hashes::writes::hsetnx, member: (1, MemberUse::Edit);
    "hget"          3 Read     First    Value   [Hash] hashes::lookups::hget, member: (1, MemberUse::Read);
    "hmget"        -3 Read     First    Value   [Hash] hashes::lookups::hmget;
    "hgetall"       2 Read     First    Value   [Hash] hashes::listings::hgetall;
    "hdel"         -3 Write    First    Value   [Hash OnlyRemoves] hashes::writes::hdel, member: (1, MemberUse::Edit);
    "hexists"       3 Read     First    Value   [Hash] hashes::lookups::hexists, member: (1, MemberUse::Lookup);
    "hlen"          2 Read     First    Value   [Hash] hashes::lookups::hlen;
    "hkeys"         2 Read     First    Value   [Hash] hashes::listings::hkeys;
    "hvals"         2 Read     First    Value   [Hash] hashes::listings::hvals;
    "hstrlen"       3 Read     First    Value   [Hash] hashes::lookups::hstrlen;
    "hrandfield"   -2 Read     First    Value   [Hash] hashes::listings::hrandfield, steps: collections::random_sample::steps;
    "hincrby"       4 Write    First    Value   [Hash] hashes::writes::hincrby, member: (1, MemberUse::Edit);
    "hincrbyfloat"  4 Write    First    Value   [Hash] hashes::writes::hincrbyfloat, member: (1, MemberUse::Edit);
    "hscan"        -3 Read     First    Value   [Hash] hashes::listings::hscan,
        steps: collections::scan::scan_steps, is_slow: collections::scan::has_long_pattern;

    "hexpire"      -6 Write    First    Value   [Hash] |context, arguments| field_ttls::expire::hexpire(context, "hexpire", expire_time::EX, arguments),
        member: (4, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "hpexpire"     -6 Write    First    Value   [Hash] |context, arguments| field_ttls::expire::hexpire(context, "hpexpire", expire_time::PX, arguments),
        member: (4, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "hexpireat"    -6 Write    First    Value   [Hash] |context, arguments| field_ttls::expire::hexpire(context, "hexpireat", expire_time::EXAT, arguments),
        member: (4, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "hpexpireat"   -6 Write    First    Value   [Hash] |context, arguments| field_ttls::expire::hexpire(context, "hpexpireat", expire_time::PXAT, arguments),
        member: (4, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "httl"         -5 Read     First    Value   [Hash] |context, arguments| field_ttls::expire::httl(context, expire_time::EX, arguments),
        member: (3, MemberUse::Lookup);
    "hpttl"        -5 Read     First    Value   [Hash] |context, arguments| field_ttls::expire::httl(context, expire_time::PX, arguments),
        member: (3, MemberUse::Lookup);
    "hexpiretime"  -5 Read     First    Value   [Hash] |context, arguments| field_ttls::expire::httl(context, expire_time::EXAT, arguments),
        member: (3, MemberUse::Lookup);
    "hpexpiretime" -5 Read     First    Value   [Hash] |context, arguments| field_ttls::expire::httl(context, expire_time::PXAT, arguments),
        member: (3, MemberUse::Lookup);
    "hpersist"     -5 Write    First    Value   [Hash] field_ttls::expire::hpersist,
        member: (3, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "hsetex"       -6 Write    First    Value   [Hash] field_ttls::get_and_set::hsetex,
        member: (5, MemberUse::Edit), steps: field_ttls::expire::move_steps;
    "hgetex"       -5 Write    First    Value   [Hash] field_ttls::get_and_set::hgetex,
        member: (5, MemberUse::Read), steps: field_ttls::expire::move_steps;
    "hgetdel"      -5 Write    First    Value   [Hash OnlyRemoves] field_ttls::get_and_set::hgetdel, member: (3, MemberUse::Read);

    "lpush"            -3 Write    First        Value [] |context, arguments| lists::push(context, Left, IfMissing::Create, arguments);
    "rpush"            -3 Write    First        Value [] |context, arguments| lists::push(context, Right, IfMissing::Create, arguments);
    "lpushx"           -3 Write    First        Value [] |context, arguments| lists::push(context, Left, IfMissing::Skip, arguments);
    "rpushx"           -3 Write    First        Value [] |context, arguments| lists::push(context, Right, IfMissing::Skip, arguments);
    "lpop"             -2 Write    First        Value [OnlyRemoves] |context, arguments| lists::pops::pop(context, Left, arguments);
    "rpop"             -2 Write    First        Value [OnlyRemoves] |context, arguments| lists::pops::pop(context, Right, arguments);
    "llen"              2 Read     First        Value [] |context, arguments| collections::length(context, List, arguments);
    "lindex"            3 Read     First        Value [] lists::lindex;
    "lrange"            4 Read     First        Value [] lists::lrange;
    "lpos"             -3 Read     First        Value [] lists::search::lpos;
    "lset"              4 Write    First        Value [] lists::lset;
    "linsert"           5 Write    First        Value [] lists::search::linsert;
    "lrem"              4 Write    First        Value [OnlyRemoves] lists::search::lrem;
    "ltrim"             4 Write    First        Value [RemovesRange OnlyRemoves] lists::ltrim;
    "lmove"             5 Write    FirstTwo     Value [] lists::pops::lmove;
    "rpoplpush"         3 Write    FirstTwo     Value [] lists::pops::rpoplpush;
    "lmpop"            -4 Write    CountedFirst Value [OnlyRemoves] |context, arguments| lists::pops::multi_pop(context, PopMode::Immediate, arguments);
    "blpop"            -3 Blocking AllButLast   Value [OnlyRemoves] |context, arguments| lists::pops::blocking_pop(context, Left, arguments),
        waits: |arguments| timeouts::wait(List, arguments.last());
    "brpop"            -3 Blocking AllButLast   Value [OnlyRemoves] |context, arguments| lists::pops::blocking_pop(context, Right, arguments),
        waits: |arguments| timeouts::wait(List, arguments.last());
    "blmove"            6 Blocking FirstTwo     Value [] lists::pops::lmove,
        waits: |arguments| timeouts::wait(List, arguments.last());
    "brpoplpush"        4 Blocking FirstTwo     Value [] lists::pops::rpoplpush,
        waits: |arguments| timeouts::wait(List, arguments.last());
    "blmpop"           -5 Blocking Counted      Value [OnlyRemoves] |context, arguments| lists::pops::multi_pop(context, PopMode::Blocking, arguments),
        waits: |arguments| timeouts::wait(List, arguments.first());

    "sadd"             -3 Write    First        Value [] sets::sadd, member: (1, MemberUse::Lookup);
    "srem"             -3 Write    First        Value [OnlyRemoves] |context, arguments| collections::remove_members(context, Set, arguments),
        member: (1, MemberUse::Edit);
    "scard"             2 Read     First        Value [] |context, arguments| collections::length(context, Set, arguments);
    "sismember"         3 Read     First        Value [] sets::sismember, member: (1, MemberUse::Lookup);
    "smismember"       -3 Read     First        Value [] sets::smismember;
    "spop"             -2 Write    First        Value [OnlyRemoves] sets::spop;
    "srandmember"      -2 Read     First        Value [] sets::srandmember, steps: collections::random_sample::steps;
    "smove"             4 Write    FirstTwo     Value [] sets::smove;
    "sunion"           -2 Read     All          Value [] sets::algebra::sunion;
    "sinter"           -2 Read     All          Value [] sets::algebra::sinter;
    "sdiff"            -2 Read     All          Value [] sets::algebra::sdiff;
    "sunionstore"      -3 Write    All          Value [] |context, arguments| sets::algebra::store_result(context, sets::algebra::sunion, arguments);
    "sinterstore"      -3 Write    All          Value [] |context, arguments| sets::algebra::store_result(context, sets::algebra::sinter, arguments);
    "sdiffstore"       -3 Write    All          Value [] |context, arguments| sets::algebra::store_result(context, sets::algebra::sdiff, arguments);
    "sintercard"       -3 Read     CountedFirst Value [] sets::algebra::sintercard;
    "smembers"          2 Read     First        Value [] sets::algebra::sunion;
    "sscan"            -3 Read     First        Value [] |context, arguments| collections::scan::scan(context, Set, arguments),
        steps: collections::scan::scan_steps, is_slow: collections::scan::has_long_pattern;

    "zadd"             -4 Write    First        Value [] sorted_sets::add::zadd,
        member: (2, MemberUse::Edit);
    "zincrby"           4 Write    First        Value [] sorted_sets::add::zincrby,
        member: (2, MemberUse::Edit);
    "zrem"             -3 Write    First        Value [OnlyRemoves] |context, arguments| collections::remove_members(context, SortedSet, arguments),
        member: (1, MemberUse::Edit);
    "zcard"             2 Read     First        Value [] |context, arguments| collections::length(context, SortedSet, arguments);
    "zscore"            3 Read     First        Value [] sorted_sets::zscore, member: (1, MemberUse::Lookup);
    "zmscore"          -3 Read     First        Value [] sorted_sets::zmscore;
    "zrank"            -3 Read     First        Value [] |context, arguments| sorted_sets::zrank(context, Forward, arguments),
        member: (1, MemberUse::Edit);
    "zrevrank"         -3 Read     First        Value [] |context, arguments| sorted_sets::zrank(context, Reverse, arguments),
        member: (1, MemberUse::Edit);
    "zscan"            -3 Read     First        Value [] |context, arguments| collections::scan::scan(context, SortedSet, arguments),
        steps: collections::scan::scan_steps, is_slow: collections::scan::has_long_pattern;
    "zpopmin"          -2 Write    First        Value [OnlyRemoves] |context, arguments| sorted_sets::zpop(context, Forward, arguments);
    "zpopmax"          -2 Write    First        Value [OnlyRemoves] |context, arguments| sorted_sets::zpop(context, Reverse, arguments);
    "bzpopmin"         -3 Blocking AllButLast   Value [OnlyRemoves] |context, arguments| sorted_sets::bzpop(context, Forward, arguments),
        waits: |arguments| timeouts::wait(SortedSet, arguments.last());
    "bzpopmax"         -3 Blocking AllButLast   Value [OnlyRemoves] |context, arguments| sorted_sets::bzpop(context, Reverse, arguments),
        waits: |arguments| timeouts::wait(SortedSet, arguments.last());
    "zcount"            4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zcount(context, RangeBy::Score, arguments);
    "zlexcount"         4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zcount(context, RangeBy::Member, arguments);
    "zrange"           -4 Read     First        Value [] sorted_sets::ranges::zrange;
    "zrevrange"        -4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zrange_by(context, RangeBy::Rank, Reverse, arguments);
    "zrangebyscore"    -4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zrange_by(context, RangeBy::Score, Forward, arguments);
    "zrevrangebyscore" -4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zrange_by(context, RangeBy::Score, Reverse, arguments);
    "zrangebylex"      -4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zrange_by(context, RangeBy::Member, Forward, arguments);
    "zrevrangebylex"   -4 Read     First        Value [] |context, arguments| sorted_sets::ranges::zrange_by(context, RangeBy::Member, Reverse, arguments);
    "zremrangebyrank"   4 Write    First        Value [RemovesRange OnlyRemoves] |context, arguments| sorted_sets::ranges::zremrange(context, RangeBy::Rank, arguments);
    "zremrangebyscore"  4 Write    First        Value [RemovesRange OnlyRemoves] |context, arguments| sorted_sets::ranges::zremrange(context, RangeBy::Score, arguments);
    "zremrangebylex"    4 Write    First        Value [RemovesRange OnlyRemoves] |context, arguments| sorted_sets::ranges::zremrange(context, RangeBy::Member, arguments);
    "zrangestore"      -5 Write    FirstTwo     Value [] sorted_sets::ranges::zrangestore;
    "zrandmember"      -2 Read     First        Value [] sorted_sets::zrandmember, steps: collections::random_sample::steps;
    "zmpop"            -4 Write    CountedFirst Value [OnlyRemoves] |context, arguments| sorted_sets::multi_pop(context, PopMode::Immediate, arguments);
    "bzmpop"           -5 Blocking Counted      Value [OnlyRemoves] |context, arguments| sorted_sets::multi_pop(context, PopMode::Blocking, arguments),
        waits: |arguments| timeouts::wait(SortedSet, arguments.first());
    "zunion"           -3 Read     CountedFirst Value [] |context, arguments| combine(context, "zunion", (Union, Members), arguments);
    "zunionstore"      -4 Write    FirstAndCounted Value [] |context, arguments| combine(context, "zunionstore", (Union, Store), arguments);
    "zinter"           -3 Read     CountedFirst Value [] |context, arguments| combine(context, "zinter", (Inter, Members), arguments);
    "zinterstore"      -4 Write    FirstAndCounted Value [] |context, arguments| combine(context, "zinterstore", (Inter, Store), arguments);
    "zdiff"            -3 Read     CountedFirst Value [] |context, arguments| combine(context, "zdiff", (Diff, Members), arguments);
    "zdiffstore"       -4 Write    FirstAndCounted Value [] |context, arguments| combine(context, "zdiffstore", (Diff, Store), arguments);
    "zintercard"       -3 Read     CountedFirst Value [] |context, arguments| combine(context, "zintercard", (Inter, Card), arguments);

    "geoadd"               -5 Write First     Value [] geo::members::geoadd, member: (3, MemberUse::Edit);
    "geopos"               -2 Read  First     Value [] geo::members::geopos, member: (1, MemberUse::Lookup);
    "geohash"              -2 Read  First     Value [] geo::members::geohash, member: (1, MemberUse::Lookup);
    "geodist"              -4 Read  First     Value [] geo::members::geodist, member: (1, MemberUse::Lookup);
    "geosearch"            -7 Read  First     Value [] |context, arguments| geo::search::search(context, SearchCommand::Search, arguments),
        steps: geo::search::steps;
    "geosearchstore"       -8 Write FirstTwo  Value [] |context, arguments| geo::search::search(context, SearchCommand::SearchStore, arguments),
        steps: geo::search::steps;
    "georadius"            -6 Write GeoRadius Value [] |context, arguments| geo::search::search(context, SearchCommand::Radius, arguments),
        steps: geo::search::steps;
    "georadius_ro"         -6 Read  First     Value [] |context, arguments| geo::search::search(context, SearchCommand::RadiusReadOnly, arguments),
        steps: geo::search::steps;
    "georadiusbymember"    -5 Write GeoRadius Value [] |context, arguments| geo::search::search(context, SearchCommand::RadiusByMember, arguments),
        steps: geo::search::steps;
    "georadiusbymember_ro" -5 Read  First     Value [] |context, arguments| geo::search::search(context, SearchCommand::RadiusByMemberReadOnly, arguments),
        steps: geo::search::steps;

    "xadd"             -5 Write    First        Value [] streams::xadd;
    "xtrim"            -4 Write    First        Value [RemovesRange OnlyRemoves] streams::xtrim;
    "xsetid"           -3 Write    First        Value [] streams::xsetid;
    "xdel"             -3 Write    First        Value [OnlyRemoves] streams::xdel;
    "xlen"              2 Read     First        Value [] |context, arguments| collections::length(context, Stream, arguments);
    "xrange"           -4 Read     First        Value [] |context, arguments| streams::ranges::xrange(context, Forward, arguments);
    "xrevrange"        -4 Read     First        Value [] |context, arguments| streams::ranges::xrange(context, Reverse, arguments);
    "xread"            -4 Blocking Streams      Value [] streams::ranges::xread,
        waits: |arguments| StreamRead::parse(arguments, ReadCommand::Read).ok()?.wait();
    "xreadgroup"       -7 Blocking GroupStreams Value [] groups::read::xreadgroup,
        waits: |arguments| StreamRead::parse(arguments, ReadCommand::ReadGroup).ok()?.wait();
    "xack"             -4 Write    First        Value [OnlyRemoves] groups::read::xack;
    "xclaim"           -6 Write    First        Value [] groups::claim::xclaim;
    "xautoclaim"       -6 Write    First        Value [] groups::claim::xautoclaim;
    "xpending"         -3 Read     First        Value [] groups::pending::xpending;
    "xgroup"           -2 Write    Second       Value [] groups::admin::xgroup, subcommands: &groups::admin::XGROUP,
        only_removes: groups::admin::only_removes;
    "xinfo"            -2 Read     Second       Value [] groups::info::xinfo, subcommands: &groups::info::XINFO;

    "multi"         1 Mode     None     Nothing [Unmetered] not_in_transaction, action: Action::Multi;
    "exec"          1 Mode     None     Nothing [] not_in_transaction, action: Action::Exec;
    "discard"       1 Mode     None     Nothing [Unmetered] not_in_transaction, action: Action::Discard;
    "watch"        -2 Mode     All      Header  [] not_in_transaction, action: Action::Watch;
    "unwatch"       1 Session  None     Nothing [] |_, _| Ok(Reply::OK), action: Action::Unwatch;

    "eval"         -3 Script   Counted  Value   [] scripting::eval::eval;
    "evalsha"      -3 Script   Counted  Value   [] scripting::eval::evalsha, with_source: "eval";
    "eval_ro"      -3 Script   Counted  Value   [] scripting::eval::eval_ro;
    "evalsha_ro"   -3 Script   Counted  Value   [] scripting::eval::evalsha_ro, with_source: "eval_ro";
    "script"       -2 Script   None     Nothing [NodeLocal] scripting::admin::script, subcommands: &scripting::admin::SCRIPT;
    "fcall"        -3 Script   Counted  Value   [CallsFunction] scripting::functions::fcall;
    "fcall_ro"     -3 Script   Counted  Value   [CallsFunction] scripting::functions::fcall_ro;
    "function"     -2 Script   None     Nothing [] scripting::functions::function, subcommands: &scripting::functions::FUNCTION;

    "subscribe"    -2 Mode     None     Nothing [] not_in_transaction, action: Action::Subscribe(Channel);
    "unsubscribe"  -1 Mode     None     Nothing [] not_in_transaction, action: Action::Unsubscribe(Channel);
    "psubscribe"   -2 Mode     None     Nothing [] not_in_transaction, action: Action::Subscribe(Pattern);
    "punsubscribe" -1 Mode     None     Nothing [] not_in_transaction, action: Action::Unsubscribe(Pattern);
    "ssubscribe"   -2 Mode     None     Nothing [] not_in_transaction, action: Action::Subscribe(ShardChannel);
    "sunsubscribe" -1 Mode     None     Nothing [] not_in_transaction,
        action: Action::Unsubscribe(ShardChannel);
    "publish"       3 Write    None     Nothing [Publishes] pubsub::publish;
    "spublish"      3 Write    None     Nothing [Publishes] pubsub::spublish;
    "pubsub"       -2 Plain    None     Nothing [NodeLocal] pubsub::pubsub,
        subcommands: &pubsub::PUBSUB, is_slow: pubsub::lists_channels, asks_nodes: |_| true;

    "hello"        -1 Session  None     Nothing [NoAuth Secret Handshake] clients::hello;
    "auth"         -2 Session  None     Nothing [NoAuth Secret] clients::auth;
    "select"        2 Plain    None     Nothing [Selects Unmetered] clients::select;
    "client"       -2 Session  None     Nothing [KeepsCaching] clients::client, subcommands: &clients::CLIENT,
        asks_nodes: clients::concerns_other_clients;
    "readonly"      1 Session  None     Nothing [] clients::readonly;
    "readwrite"     1 Session  None     Nothing [] clients::readwrite;
    "quit"         -1 Mode     None     Nothing [NoAuth] not_in_transaction, action: Action::Quit;
    "reset"         1 Mode     None     Nothing [NoAuth] not_in_transaction, action: Action::Reset;
    "ping"         -1 Plain    None     Nothing [] server::ping, action: Action::Ping;
    "echo"          2 Plain    None     Nothing [] server::echo;
    "role"          1 Plain    None     Nothing [] server::role;
    "time"          1 Plain    None     Nothing [] server::time;
    "wait"          3 Plain    None     Nothing [] server::wait;
    "waitaof"       4 Plain    None     Nothing [] server::waitaof;
    "info"         -1 Listing  None     Nothing [NodeLocal Status] server::info::info,
        is_slow: |arguments| KeyCounts::from_arguments(arguments) == KeyCounts::Exact;
    "monitor"       1 Mode     None     Nothing [] not_in_transaction, action: Action::Monitor;
    "slowlog"      -2 Plain    None     Nothing [NodeLocal Status] server::slow_log::slowlog, subcommands: &server::slow_log::SLOWLOG;
    "memory"       -2 Read     Second   Header  [] server::memory_usage::memory, subcommands: &server::memory_usage::MEMORY;
    "command"      -1 Plain    None     Nothing [NodeLocal] server::command_info::command, subcommands: &server::command_info::COMMAND;
    "config"       -2 Session  None     Nothing [] server::config::config, subcommands: &server::config::CONFIG,
        asks_nodes: server::config::sets_event_flags;
    "cluster"      -2 Session  None     Nothing [] |_, _| Err(CommandError::text("ERR This instance has cluster support disabled"));
};

/// The handler of the commands that the connection carries out itself, through their `action`.
fn not_in_transaction(_: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Err(CommandError::text("ERR Command not allowed inside a transaction"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_name_and_documented() {
        let page = include_str!("../../../../docs/reference/redis.md");
        let list = page.split("\n## ").find(|section| section.starts_with("Commands")).unwrap();
        for spec in SPECS {
            let name = spec.name.to_uppercase();
            assert_eq!(
                COMMAND_TABLE.find(name.as_bytes()).map(|(_, found)| found.name),
                Some(spec.name)
            );
            assert!(
                list.contains(&format!("`{name}`")),
                "docs/reference/redis.md does not list {name}"
            );
        }
    }
}
