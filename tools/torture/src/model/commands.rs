//! The commands that the clients choose from. Removals are frequent, so that keys stay small.
//!
//! A command is a line of words. `@a` and `@b` stand for the two keys of an episode, a value that
//! ends in `+` is padded to several kilobytes, and `LIMIT` stands for a rate limiter's script.
//! [`CommandFamily::choose`] replaces the words that begin with `$`.

use rand::RngExt;
use rand::seq::IndexedRandom as _;

use super::field_ttls::FAR_DEADLINE_MS;

/// The number of requests that `LIMIT` admits.
pub(super) const ADMITTED_MAX: usize = 4;

/// The commands for one type of key.
pub(crate) struct CommandFamily {
    pub(super) name: &'static str,
    /// Whether the commands also run in pipelines, `MULTI` blocks and scripts.
    pub(super) is_combined: bool,
    /// Whether fields expire during an episode. A hash then still exists for a while after its last
    /// field has expired.
    pub(super) has_short_field_ttls: bool,
    writes: &'static [&'static str],
    /// Together, these commands read everything.
    pub(super) reads: &'static [&'static str],
}

pub(super) const MIXED: &[CommandFamily] = &[
    family("limiter", &["LIMIT @a", "LIMIT @a", "ZREMRANGEBYRANK @a 0 1"], &["ZCARD @a"]),
    family(
        "lists",
        &[
            "LPUSH $key $value",
            "RPUSH $key $value",
            "LPUSH @a $value",
            "LPOP $key",
            "RPOP $key",
            "BLPOP @a @b 0.02",
            "BRPOP $key 0.001",
            "LMOVE $key $key RIGHT LEFT",
            "BLMOVE @a @b RIGHT LEFT 0.02",
        ],
        &["LRANGE @a 0 -1", "LRANGE @b 0 -1"],
    ),
    family(
        "strings",
        &["SET $key $value", "SETNX $key $value", "GETDEL $key"],
        &["GET @a", "GET @b", "MGET @a @b"],
    ),
    family("counters", &["INCR $key"], &["GET @a", "GET @b", "MGET @a @b"]),
    family(
        "sets",
        &["SADD $key $member", "SREM $key $member", "SREM $key x y", "SMOVE $key $key $member"],
        &["SMISMEMBER @a x y", "SMISMEMBER @b x y", "SCARD @a"],
    ),
    family(
        "streams",
        &[
            "XGROUP CREATE @a group 0 MKSTREAM",
            "XADD @a $id field $value",
            "XADD @a $id field $value",
            "XREADGROUP GROUP group worker COUNT 1 STREAMS @a >",
            "XREADGROUP GROUP group worker COUNT 1 BLOCK 20 STREAMS @a >",
            "XACK @a group $recent $recent $recent",
            "XDEL @a $recent $recent $recent",
        ],
        &["XRANGE @a - +", "XPENDING @a group", "XLEN @a"],
    ),
    family(
        "sorted-sets",
        &[
            "ZADD @a $number $member",
            "ZADD @a $number $member",
            "ZREM @a $member",
            "ZPOPMIN @a",
            "BZPOPMIN @a 0.02",
        ],
        &["ZRANGE @a 0 -1 WITHSCORES", "ZCARD @a"],
    ),
    family(
        "hashes",
        &["HSET @a $member $value", "HSETNX @a $member $value", "HDEL @a $member", "HDEL @a x y"],
        &["HMGET @a x y", "HLEN @a"],
    ),
    FIELD_TTLS,
    EXPIRING_FIELDS,
];

/// Hashes whose deadlines have passed long ago or will never be reached. The field `n` is a counter,
/// and a padded value makes a hash paged.
const FIELD_TTLS: CommandFamily = family(
    "field-ttls",
    &[
        "HSET $key $member $value",
        "HSET $key n $number",
        "HSETNX $key $member $value",
        "HINCRBY $key n 1",
        "HDEL $key $field",
        "HPEXPIREAT $key $deadline FIELDS 3 x y n",
        "HPEXPIREAT $key $deadline $condition FIELDS 2 $member n",
        "HPEXPIREAT $key 1 FIELDS 1 $field",
        "HPERSIST $key FIELDS 1 $field",
        "HSETEX $key PXAT $deadline FIELDS 1 $member $value",
        "HSETEX $key PXAT $deadline FIELDS 2 $member $value n $number",
        "HSETEX $key PXAT 1 FIELDS 1 $member $value",
        "HSETEX $key KEEPTTL FIELDS 1 $member $value",
        "HGETEX $key PXAT $deadline FIELDS 1 $field",
        "HGETEX $key PERSIST FIELDS 1 $field",
        "HGETDEL $key FIELDS 1 $field",
        "COPY @a @b REPLACE",
        "COPY @b @a",
        "RENAME $key $key",
    ],
    FIELD_READS,
);

/// Hashes whose fields expire while the clients use them.
const EXPIRING_FIELDS: CommandFamily = CommandFamily {
    name: "expiring-fields",
    is_combined: true,
    has_short_field_ttls: true,
    writes: &[
        "HSET $key $member $value",
        "HSETNX $key $member $value",
        "HINCRBY $key n 1",
        "HDEL $key $field",
        "HPEXPIRE $key $millis FIELDS 3 x y n",
        "HPEXPIRE $key $millis NX FIELDS 1 $field",
        "HPEXPIREAT $key $deadline FIELDS 1 $field",
        "HPERSIST $key FIELDS 1 $field",
        "HSETEX $key PX $millis FIELDS 1 $member $value",
        "HSETEX $key PX $millis FIELDS 2 $member $value n $number",
        "HSETEX $key KEEPTTL FIELDS 1 $member $value",
        "HGETEX $key PX $millis FIELDS 1 $field",
        "COPY @a @b REPLACE",
        "RENAME $key $key",
        "EXISTS @a @b",
    ],
    reads: FIELD_READS,
};

const FIELD_READS: &[&str] = &[
    "HPEXPIRETIME @a FIELDS 3 x y n",
    "HPEXPIRETIME @b FIELDS 3 x y n",
    "HMGET @a x y n",
    "HMGET @b x y n",
    "HLEN @a",
    "HLEN @b",
];

/// A job queue, from which only a pop removes a job.
pub(super) const QUEUE: CommandFamily = CommandFamily {
    name: "queue",
    is_combined: false,
    has_short_field_ttls: false,
    writes: &["LPUSH @a $number", "LPUSH @a $number", "RPOP @a", "RPOP @a", "BRPOP @a 0.02"],
    reads: &["LRANGE @a 0 -1"],
};

const ANY_TYPE: &[&str] =
    &["DEL $key", "DEL @a @b", "PEXPIRE $key 10", "PEXPIRE $key 0", "PERSIST $key", "EXISTS @a @b"];

impl CommandFamily {
    /// Returns a random command. `number` must be unique within the episode.
    pub(super) fn choose(&self, rng: &mut impl RngExt, number: usize) -> String {
        let templates = match rng.random_range(0..10) {
            0 if self.is_combined && !self.has_short_field_ttls => ANY_TYPE,
            1..=3 if self.is_combined => self.reads,
            _ => self.writes,
        };
        // All numbers have the same length, so that the model can compare them as text.
        let number = 100_000 + number;
        let words = pick(rng, templates).split(' ').map(|word| match word {
            "$key" => pick(rng, &["@a", "@a", "@b"]).to_owned(),
            "$member" => pick(rng, &["x", "y"]).to_owned(),
            "$field" => pick(rng, &["x", "y", "n"]).to_owned(),
            "$deadline" => (FAR_DEADLINE_MS + rng.random_range(0..8)).to_string(),
            "$millis" => pick(rng, &["1", "10", "50"]).to_owned(),
            "$condition" => pick(rng, &["NX", "XX", "GT", "LT"]).to_owned(),
            "$value" => format!("v{number}{}", pick(rng, &["", "", "+"])),
            "$number" => number.to_string(),
            "$id" => format!("{number}-0"),
            "$recent" => format!("{}-0", number - rng.random_range(1..20)),
            word => word.to_owned(),
        });
        Vec::from_iter(words).join(" ")
    }

    /// Returns whether a command may be part of a `MULTI` block or a script.
    pub(super) fn allows_in_block(&self, command: &str) -> bool {
        match name(command) {
            "LIMIT" => false,
            // An earlier command of the block could delete a hash whose fields have all expired,
            // but the model does that only between calls.
            "COPY" | "RENAME" | "EXISTS" => !self.has_short_field_ttls,
            _ => !is_blocking(command),
        }
    }
}

pub(super) fn name(command: &str) -> &str {
    command.split_once(' ').map_or(command, |(name, _)| name)
}

pub(super) fn is_read(command: &str) -> bool {
    name(command) == "EXISTS" || MIXED.iter().any(|family| family.reads.contains(&command))
}

pub(super) fn is_blocking(command: &str) -> bool {
    command.starts_with('B') || command.contains(" BLOCK ")
}

const fn family(
    name: &'static str,
    writes: &'static [&'static str],
    reads: &'static [&'static str],
) -> CommandFamily {
    CommandFamily { name, is_combined: true, has_short_field_ttls: false, writes, reads }
}

fn pick(rng: &mut impl RngExt, choices: &[&'static str]) -> &'static str {
    choices.choose(rng).copied().unwrap_or_default()
}
