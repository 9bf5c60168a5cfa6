//! The templates for hashes with field TTLs. `generator.rs` explains their syntax, and replaces `@`
//! with the name of a hash. Every time is far in the future or in the past, so no field expires
//! during a test.

/// The name of each hash, and the number of its possible fields. The smallest is often empty or
/// without TTLs, and the largest is paged at any page size.
pub(super) const HASHES: [(&str, usize); 4] =
    [("tiny", 3), ("small", 8), ("medium", 30), ("large", 400)];

pub(super) const TTL_COMMANDS: &str = "HEXPIRE @ %ex ?%field_when %counted_fields|\
    HPEXPIRE @ %px ?%field_when %counted_fields|HEXPIREAT @ %field_exat ?%field_when %counted_fields|\
    HPEXPIREAT @ %field_pxat ?%field_when %counted_fields|\
    HPEXPIREAT @ %field_pxat ?%field_when %counted_fields ?%field_when|\
    HTTL @ %counted_fields|HPTTL @ %counted_fields|HEXPIRETIME @ %counted_fields|\
    HPEXPIRETIME @ %counted_fields|HPEXPIRETIME @ %all_fields|HPERSIST @ %counted_fields|\
    HSETEX @ ?%field_exists ?%hsetex %counted_pairs|HSETEX @ %hsetex %counted_pairs|\
    HSETEX @ %hsetex %counted_pairs ?%field_exists|\
    HSETEX @ ?%field_exists ?%hsetex %counted_pairs ?%hsetex ?%field_exists|\
    HGETEX @ ?%hgetex %counted_fields|HGETEX @ ?%hgetex %counted_fields ?%hgetex|\
    HGETDEL @ %counted_fields";

pub(super) const OLDER_COMMANDS: &str = "HSET @ %m %field_value|HSET @ &%field_pair|\
    HMSET @ %m %field_value ?%field_pair|HSETNX @ %m %field_value|HDEL @ %m ?%m|HINCRBY @ %m %n|\
    HINCRBYFLOAT @ float %x|HPEXPIREAT @ %field_pxat FIELDS 1 float|HPEXPIRETIME @ FIELDS 1 float|\
    HGET @ %m|HMGET @ &%m|HEXISTS @ %m|HSTRLEN @ %m|HLEN @|HLEN @|HGETALL @|HGETALL @|HKEYS @|\
    HVALS @|HRANDFIELD @ ?%near|HRANDFIELD @ %near WITHVALUES|\
    HSCAN @ 0 ?NOVALUES COUNT 1000 ?NOVALUES|HSCAN @ 0 MATCH m* COUNT 1000 ?NOVALUES|\
    EXISTS @|TYPE @|PEXPIRETIME @|PEXPIREAT @ 4102444800000|PERSIST @|COPY @ @:copy ?REPLACE|\
    HGETALL @:copy|HPEXPIRETIME @:copy %all_fields";

/// These commands replace or delete a whole hash, or remove all of its TTLs.
pub(super) const REPLACEMENTS: &str = "DEL @|DEL @ @:copy|RENAME @ @:copy|RENAME @:copy @|\
    RENAMENX @:copy @|PEXPIREAT @ 1|HPERSIST @ %all_fields|HGETDEL @ %all_fields ?float|\
    HPEXPIREAT @ %field_pxat ?%field_when %all_fields";

/// None of these is a positive number, which could become a TTL that ends during the test.
pub(super) const STRAY_WORDS: [&str; 14] = [
    "FIELDS", "NX", "XX", "GT", "LT", "FNX", "FXX", "EX", "PXAT", "PERSIST", "KEEPTTL", "0", "-1",
    "",
];

/// Returns the usual and the rare choices for a placeholder.
pub(super) fn choices(placeholder: &str) -> Option<(&'static str, &'static str)> {
    Some(match placeholder {
        "%field_value" => ("%v|%v|%m|1|-17", "%long"),
        "%field_pair" => ("%m %field_value", "%m %m"),
        "%field_when" => ("NX|XX|GT|LT|gt|lt", "NX NX|XX GT|soon"),
        "%field_exists" => ("FNX|FXX|fxx", "FNX FXX|NX"),
        "%field_exat" => ("%exat", "1|1000000000|70368744178"),
        "%field_pxat" => ("%pxat", "1|1000000000000|70368744177664|9223372036854775807"),
        "%field_ttl" => ("EX %ex|px %px|EXAT %field_exat|PXAT %field_pxat", "PERSIST|KEEPTTL"),
        "%hsetex" => ("%field_ttl|%field_ttl|KEEPTTL", "EX"),
        "%hgetex" => ("%field_ttl|%field_ttl|PERSIST", "PX"),
        _ => return None,
    })
}
