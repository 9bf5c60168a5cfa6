//! Generates random valid and invalid commands. It avoids only the cases in which
//! docs/reference/redis.md says that kvstore differs from Redis: a `GET` of a hash, a script
//! that fails after a write, watching a missing key, increments by fractions without an exact
//! binary representation, and a score of -0.
//!
//! A template is a command whose words are separated by spaces, and `|` separates templates.
//! `CommandGenerator::expand` replaces a word that starts with `%`. A word that starts with `?` is
//! omitted half of the time, and a word that starts with `&` is repeated. A template that starts
//! with `!` is not used with Redis 7.0, which behaves differently from 7.2 in that case.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    collection_templates::{self, ADDITIONS, EDITS, READS, REMOVALS, member},
    family_templates::{self, GROUPS, SMALL_FAMILIES},
    field_templates, geo_templates,
    sort_templates::{self, SORTS},
};
use crate::support::resp_client::{CommandArgs, split_command};

const TEMPLATES: &str = "GET %s|GET %s|SET %k %v|SET %s %v ?%set ?%set ?%set|SET %s %n|SETEX %k \
    %ex %v|PSETEX %k %px %v|SETNX %k %v|GETSET %k %v|GETDEL %k|GETEX %k ?%getex ?%getex|MGET %k \
    ?%s ?%s|MSET %s %v %s ?%v|MSETNX %s %v %s ?%v|APPEND %k %v|STRLEN %k|GETRANGE %k %i %i|SUBSTR \
    %s %i %i|SETRANGE %k %i %v|INCR %k|DECR %k|INCRBY %k %n|DECRBY %k %n|INCRBYFLOAT %f %x|GET \
    %f|DEL %k ?%k ?%f|UNLINK %k|EXISTS %k ?%k ?%k|TOUCH %k %k|TYPE %k|RENAME %s %s|RENAME %h \
    %h|RENAMENX %s %s|RENAMENX %s %h|COPY %s %s ?REPLACE|COPY %h %h DB %db ?replace|COPY %s %s \
    %v|MOVE %k %db|SELECT %db|KEYS %glob|DBSIZE|SCAN 0 COUNT 1000 MATCH %glob|SCAN 0 count 1000 \
    TYPE %type|SCAN %cursor COUNT 0|SCAN 0 MATCH|EXPIRE %k %ex ?%when ?%when|PEXPIRE %k %px \
    ?%when|EXPIREAT %k %exat ?%when|PEXPIREAT %k %pxat ?%when|TTL %k|PTTL %k|EXPIRETIME \
    %k|PEXPIRETIME %k|PERSIST %k|HSET %h %field %long|HSET %h padding %long|MEMORY USAGE absent \
    ?SAMPLES ?%i|MEMORY USAGE|HSET %h %field %v|HSET %h %field %n %field ?%v|HMSET %h %field %v \
    ?%v|HSETNX %h %field %v|HGET %k %field|HMGET %k %field ?%field|HGETALL %k|HDEL %k %field \
    ?%field ?float|HEXISTS %k %field|HLEN %k|HKEYS %k|HVALS %k|HSTRLEN %k %field|HINCRBY %h \
    %field %n|HINCRBYFLOAT %h float %x|HSCAN %k %cursor MATCH %glob|HSCAN %k 0 ?COUNT ?%i|PING \
    ?%v ?%v|ECHO %v|GET|SET %s|NOTHING ?%field ?%field|EXEC|DISCARD|UNWATCH|PUBLISH %field \
    %v|SPUBLISH %field %v|PUBSUB SHARDNUMSUB ?%field|PUBSUB \
    NUMSUB ?%field|CLIENT SETNAME %name|CLIENT GETNAME|CLIENT SETNAME|CLIENT \
    NOTHING|CONFIG GET databases";

const SCRIPTS: [&str; 3] = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "local ok, reply = pcall(redis.call, unpack(ARGV)) return {ok and 1 or 0, reply, type(reply)}",
];

/// The kinds of commands that a generator produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandMix {
    /// All commands, in several databases that are flushed often.
    Everything,
    /// Commands on collections that grow to hundreds of elements and shrink again.
    LargeCollections,
    /// Commands on smaller collections, each of which is read completely after every write.
    CheckedCollections,
    /// Mostly the commands of `family_templates.rs`.
    Families,
    /// The geo commands and `LCS`.
    Geo,
    /// The commands of `sort_templates.rs`.
    Sorts,
    /// Commands on hashes of several sizes whose fields have TTLs. They need Redis 8.
    FieldTtls,
}

pub(super) struct CommandGenerator {
    random: StdRng,
    mix: CommandMix,
    is_redis_7_0: bool,
    times_generated: u64,
    steps: usize,
    /// The timestamp part of the latest stream ID.
    stream_time: u64,
    /// The number of distinct fields of the hash that the current command uses.
    field_pool: usize,
    /// The collections that may have changed since the last call of `checks`.
    written: BTreeSet<Vec<u8>>,
}

impl CommandGenerator {
    pub(super) fn new(seed: u64, mix: CommandMix, is_redis_7_0: bool) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            mix,
            is_redis_7_0,
            times_generated: 0,
            steps: 0,
            stream_time: 100,
            field_pool: 0,
            written: BTreeSet::new(),
        }
    }

    /// Returns a random command, script or transaction.
    pub(super) fn step(&mut self) -> Vec<CommandArgs> {
        let mut commands = Vec::new();
        self.steps += 1;
        match self.random.random_range(0..200) {
            0 if self.mix == CommandMix::Everything || self.random.random_ratio(1, 30) => {
                commands.push(self.fill("%flush ?%mode"));
            }
            1..=20 => {
                if self.random.random() {
                    commands.extend([
                        split_command("SET a watched"),
                        split_command("WATCH a"),
                        self.command(),
                    ]);
                }
                commands.push(split_command("MULTI"));
                for _ in 0..self.random.random_range(0..6) {
                    commands.push(if self.random.random_ratio(1, 8) {
                        self.script()
                    } else {
                        self.command()
                    });
                }
                commands.extend([self.fill("%end"), split_command("UNWATCH")]);
            }
            21..=35 => commands.push(self.script()),
            _ => commands.push(self.command()),
        }
        commands
    }

    /// Returns the commands that verify the collections which the previous steps have written.
    pub(super) fn checks(&mut self) -> Vec<CommandArgs> {
        let mut commands = Vec::new();
        for key in std::mem::take(&mut self.written) {
            let templates = collection_templates::checks(&key).unwrap_or_default();
            for template in templates.split_terminator('|') {
                commands.push(self.fill(&template.replace('@', &String::from_utf8_lossy(&key))));
            }
        }
        commands
    }

    /// Returns the size of the pool from which generated commands choose collection members.
    const fn members(&self) -> usize {
        match self.mix {
            CommandMix::Everything | CommandMix::Families => 24,
            CommandMix::Sorts => 16,
            CommandMix::LargeCollections => 600,
            CommandMix::CheckedCollections => 80,
            CommandMix::Geo => 400,
            CommandMix::FieldTtls => self.field_pool,
        }
    }

    fn script(&mut self) -> CommandArgs {
        let command = self.command();
        // Do not wrap CLIENT or CONFIG in a script. Redis 7.0 and 7.2 reject them there with
        // different messages, and 7.0 validates the subcommand before it rejects the command.
        // Redis 7.0 also rejects most blocking pops in scripts, and Redis rejects `XREAD BLOCK`
        // there before it validates the other arguments.
        let is_blocking =
            matches!(command.first().map(Vec::as_slice), Some([b'B', b'L' | b'R' | b'Z', ..]));
        if matches!(command.first().map(Vec::as_slice), Some(b"CLIENT" | b"CONFIG" | b"EVAL"))
            || command.iter().any(|word| word == b"BLOCK")
            || (is_blocking && self.is_redis_7_0)
        {
            return command;
        }
        // Only Redis treats `PFCOUNT` as a write, because it caches the result.
        let is_count = command.first().is_some_and(|name| name == b"PFCOUNT");
        let name = if self.random.random_ratio(1, 5) && !is_count { "EVAL_RO" } else { "EVAL" };
        // The first argument is usually a key, which the script declares half of the time.
        let keys: CommandArgs =
            command.get(1).filter(|_| self.random.random()).cloned().into_iter().collect();
        let start = vec![name.into(), self.pick(&SCRIPTS).into(), keys.len().to_string().into()];
        [start, keys, command].concat()
    }

    fn command(&mut self) -> CommandArgs {
        if self.mix == CommandMix::FieldTtls {
            return self.field_command();
        }
        if self.mix == CommandMix::Geo {
            return self.fill_one_of(geo_templates::GEO_COMMANDS);
        }
        if self.mix == CommandMix::Sorts {
            return self.fill_one_of(SORTS);
        }
        if self.mix == CommandMix::Everything && self.random.random_ratio(3, 4) {
            return self.fill_one_of(TEMPLATES);
        }
        if self.mix == CommandMix::Families && self.random.random_ratio(7, 8) {
            let templates = self.pick(&[GROUPS, SMALL_FAMILIES]);
            return self.fill_one_of(templates);
        }
        // Phases without large removals let the collections grow.
        let is_growing = (self.steps / (self.members() * 3)).is_multiple_of(2);
        let templates = match self.random.random_range(0..20) {
            0..=7 => return self.fill_one_of(READS),
            8..=14 => EDITS,
            15..=18 if !is_growing => REMOVALS,
            _ => ADDITIONS,
        };
        let command = self.fill_one_of(templates);
        if self.mix == CommandMix::CheckedCollections {
            self.written.extend(command.iter().cloned());
        }
        command
    }

    fn field_command(&mut self) -> CommandArgs {
        let (key, field_pool) = self.pick(&field_templates::HASHES);
        self.field_pool = field_pool;

        // A large hash is rarely replaced, so that it has time to grow.
        if self.random.random_range(0..20 + field_pool) < 2 {
            return self.fill_one_of(&field_templates::REPLACEMENTS.replace('@', key));
        }
        if self.random.random_ratio(2, 5) {
            return self.fill_one_of(&field_templates::OLDER_COMMANDS.replace('@', key));
        }

        let key = if self.random.random_ratio(1, 30) { self.pick(&["a", "absent"]) } else { key };
        let mut command = self.fill_one_of(&field_templates::TTL_COMMANDS.replace('@', key));
        if self.random.random_ratio(1, 8) {
            self.damage(&mut command);
        }
        command
    }

    /// Removes, inserts or replaces an argument after the key, or removes the last arguments.
    fn damage(&mut self, command: &mut CommandArgs) {
        let index = self.random.random_range(2..command.len());
        let word = self.pick(&field_templates::STRAY_WORDS).as_bytes().to_vec();
        match self.random.random_range(0..5) {
            0 => drop(command.remove(index)),
            1 => command.insert(index, word),
            2 => *command.get_mut(index).expect("an argument") = word,
            3 => command.push(word),
            _ => command.truncate(index),
        }
    }

    /// Returns `FIELDS`, a number, and that many expansions of `item`.
    fn counted_fields(&mut self, item: &str) -> CommandArgs {
        let count_max = if self.random.random_ratio(1, 4) { 4 + self.field_pool / 8 } else { 2 };
        let count = self.random.random_range(1..=count_max);

        let mut words = split_command(&format!("{} {count}", self.pick(&["FIELDS", "fields"])));
        for _ in 0..count {
            words.extend(self.fill(item));
        }
        words
    }

    fn fill_one_of(&mut self, templates: &str) -> CommandArgs {
        let usable = |template: &&str| !(self.is_redis_7_0 && template.starts_with('!'));
        let templates: Vec<_> = templates.split('|').filter(usable).collect();
        let template = self.pick(&templates);
        self.fill(template.trim_start_matches('!'))
    }

    fn fill(&mut self, template: &str) -> CommandArgs {
        let mut command = Vec::new();
        for token in template.split(' ') {
            let (word, repetitions) = match token.split_at_checked(1) {
                Some(("?", word)) => (word, self.random.random_range(0..2)),
                Some(("&", word)) => (word, self.random.random_range(1..16 + self.members() / 16)),
                _ => (token, 1),
            };
            for _ in 0..repetitions {
                command.extend(self.expand(word));
            }
        }
        command
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("choices")
    }

    fn expand(&mut self, word: &str) -> CommandArgs {
        let choices: &[&[u8]] = match word {
            "%s" => &[b"a", b"b", b"ab", b"user:1", b"\xff\0\r\n", "é\u{10fe80}".as_bytes()],
            "%h" => &[b"h", b"h*", b"h\xc3"],
            "%f" => &[b"f1", b"f2"],
            "%field" => &[b"x", b"y", b"", b"\"\\", b"\xfe"],
            "%v" => {
                &[b"", b"v", b"1", b" 1", b"007", b"{}", b"a\r\nb", b"\0\xff\"", "ü".as_bytes()]
            }
            // Redis 7.2 does not validate the bytes of a name that follow a NUL.
            "%name" => &[b"", b"v", b" 1", b"{}", b"a\r\nb", b"\xff\0"],
            "%glob" => &[
                b"*", b"a*", b"?", b"[a-f]*", b"[^a]?", b"h\\*", b"*\xff*", b"\xc3*", b"h\xc3*",
                b"u*r*1", b"[", b"[]", b"x",
            ],
            // A 600-byte value makes a hash large enough that the server caches the parsed hash
            // during a transaction.
            "%long" => &[&[b'l'; 600]],
            "%k" => {
                return {
                    let class = self.pick(&["%s", "%s", "%h"]);
                    self.expand(class)
                };
            }
            "%ex" | "%px" | "%exat" | "%pxat" if self.random.random_ratio(3, 4) => {
                return vec![self.time(word).to_string().into()];
            }
            _ => {
                return match placeholder_choices(word) {
                    Some(choices) => self.fill_one_of(choices),
                    None => self.expand_for_collections(word),
                };
            }
        };
        vec![self.pick(choices).to_vec()]
    }

    fn expand_for_collections(&mut self, word: &str) -> CommandArgs {
        let choices = collection_templates::choices(word);
        let choices = choices.or_else(|| geo_templates::choices(word));
        let choices = choices.or_else(|| sort_templates::choices(word));
        let choices = choices.or_else(|| family_templates::choices(word));
        if let Some((usual, rare)) = choices.or_else(|| field_templates::choices(word)) {
            let choices = if self.random.random_ratio(1, 12) { rare } else { usual };
            return self.fill_one_of(choices);
        }
        let members = self.members();
        vec![match word {
            "%members" => return (0..members).map(member).collect(),
            "%counted_fields" => return self.counted_fields("%m"),
            "%counted_pairs" => return self.counted_fields("%m %field_value"),
            "%all_fields" => return self.fill(&format!("FIELDS {members} %members")),
            "%m" => member(self.random.random_range(0..members)),
            "%longitude" => self.random.random_range(-1.0..1.5).to_string().into(),
            "%latitude" => self.random.random_range(50.5..52.0).to_string().into(),
            "%letters" => {
                let length = self.random.random_range(0..100);
                (0..length).map(|_| self.pick(b"ab\0\xff")).collect()
            }
            "%near" => self.random.random_range(-6..=6).to_string().into(),
            "%far" => (self.random.random_range(0..2 * members as i64) - members as i64)
                .to_string()
                .into(),
            "%next" => {
                self.stream_time += self.random.random_range(0..3);
                self.stream_time.to_string().into()
            }
            "%next-*" => [self.expand("%next").concat(), b"-*".into()].concat(),
            "%next-%few" => [self.expand("%next"), self.expand("%few")].concat().join(&b'-'),
            "%recent" => {
                let time = self.stream_time - self.random.random_range(0..30);
                match self.random.random_range(0..10) {
                    0 => time.to_string().into(),
                    sequence => format!("{time}-{}", sequence - 1).into(),
                }
            }
            _ => match word.split_at_checked(1) {
                Some((bracket @ ("(" | "["), rest)) => {
                    [bracket.into(), self.expand(rest).concat()].concat()
                }
                _ => {
                    let word = collection_templates::script(word).unwrap_or(word);
                    assert!(!word.starts_with('%'), "{word} is not a known placeholder");
                    word.into()
                }
            },
        }]
    }

    /// Returns an expiry argument. Durations differ by at least 1,000 seconds, so that the results
    /// of GT and LT do not depend on timing.
    fn time(&mut self, unit: &str) -> u64 {
        self.times_generated += 1;
        let (seconds, at) = (
            (self.times_generated * 7_919 % 300_000 + 1) * 1_000,
            4_102_444_800 + self.random.random_range(0..3),
        );
        match unit {
            "%ex" => seconds,
            "%px" => seconds * 1_000 + 1,
            "%exat" => at,
            _ => at * 1_000 + self.pick(&[0, 499, 500]),
        }
    }
}

fn placeholder_choices(placeholder: &str) -> Option<&'static str> {
    Some(match placeholder {
        "%n" => {
            "0|1|-1|5|-17|9223372036854775807|-9223372036854775808|9223372036854775808|+1|-0|1.0|x"
        }
        "%i" => "0|1|2|7|-1|-2|-9|x",
        "%x" => "0.5|-1.25|3|1e2|-.75|x|inf|nan",
        "%db" => "0|0|0|1|15|16|-1|x",
        "%set" => "NX|xx|GET|KEEPTTL|PERSIST|EX %ex|PX %px|EXAT %exat|PXAT %pxat",
        "%getex" => "PERSIST|KEEPTTL|ex %ex|PX %px|EXAT %exat|PXAT %pxat|EX",
        "%when" => "NX|XX|gt|LT|NX|XX|GT|lt|soon",
        "%ex" | "%px" => "0|-5|x|9223372036854775807",
        "%exat" => "0|-5|x|9223372036854775807",
        "%pxat" => "0|-5|x",
        "%type" => "string|hash|HASH|list|set|zset|stream",
        "%cursor" => "0|0|x",
        "%flush" => "FLUSHDB|FLUSHALL",
        "%mode" => "ASYNC|sync|now",
        "%end" => "EXEC|EXEC|EXEC|EXEC|DISCARD",
        _ => return None,
    })
}
