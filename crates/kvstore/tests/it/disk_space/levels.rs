//! Tests the levels of free space as a property, with random commands on a small volume.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

use crate::{
    redis_protocol::access::{ROOT_TOKEN, authenticate, run_token_command},
    support::{
        noise::noise,
        resp_client::{CommandArgs, RespClient, WireReply},
        running::eventually,
        volume::{MIB, SmallVolume},
    },
};

/// In these templates, `V` is a new value of a random size, and `N` is a small number.
const REMOVALS: &[&str] = &[
    "DEL stringN",
    "GETDEL stringN",
    "LPOP list",
    "BRPOP list 0.01",
    "LMPOP 1 list LEFT",
    "LTRIM list 1 -1",
    "LREM list 1 N",
    "SPOP set",
    "SREM set N",
    "ZPOPMIN zset",
    "ZREM zset N",
    "ZREMRANGEBYRANK zset 0 0",
    "HDEL hash N",
    "HDEL small N",
    "XDEL stream 1-N",
    "XTRIM stream MINID 1-N",
    "XACK stream group 1-N",
    "MULTI; LPOP list; HDEL hash N; DEL stringN; EXEC",
    "EVAL redis.call('lpop','list')redis.call('spop','set') 0",
];

/// Each of these stores something. Many are disguised as removals or as the writes of a worker.
const ADDITIONS: &[&str] = &[
    "SET stringN V",
    "SET cached V",
    "SET cached V EX 900",
    "MSET cached V stringN x",
    "GETSET cached V",
    "INCR counter",
    "SETRANGE bits N V",
    "RPUSH list V",
    "LSET list 0 V",
    "SADD set V",
    "ZADD zset N V",
    "HSET hash cached V",
    "XADD stream MAXLEN 400 * field V",
    "LMOVE list active LEFT LEFT",
    "PUBLISH channel V",
    "MULTI; GET lock; SET lock N EX 60; EXEC",
    "SET report:unacked_index V",
    "ZADD unacked_index N V",
    "SADD _kombu.binding.celery V",
    r#"RPUSH queue {"jid":"a","created_at":1700000000.5}"#,
    "MULTI; LPOP list 2; RPUSH list V; EXEC",
    "MULTI; DEL stringN; SET cached V; EXEC",
    "EVAL redis.call('lpop','list')redis.call('hset','hash','cached',ARGV[1]) 0 V",
];

const SIZES: [usize; 8] = [16, 16, 300, 5_000, 5_000, 70_000, 2_000_000, 7_000_000];

struct CommandSource {
    rng: StdRng,
    text: Vec<u8>,
}

impl CommandSource {
    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    fn new() -> Self {
        let seed =
            std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().expect("a number"));
        let text = noise(seed, 8_000_000).into_iter().map(|byte| b'a' + byte % 26).collect();
        Self { rng: StdRng::seed_from_u64(seed), text }
    }

    /// Returns whether the commands were accepted. Their only permitted error is `OOM`.
    fn send(&mut self, wire: &mut RespClient, template: &str, size: usize) -> bool {
        let number = self.rng.random_range(1..50);
        let start = self.rng.random_range(0..1_000_000);
        let end = start + self.rng.random_range(size * 9 / 10..=size);
        let expand = |word: &str| match word {
            "V" => self.text.get(start..end).expect("enough text").to_vec(),
            "N" | "stringN" | "1-N" => word.replace('N', &number.to_string()).into(),
            _ => word.into(),
        };
        let commands: Vec<CommandArgs> =
            template.split("; ").map(|line| line.split(' ').map(expand).collect()).collect();
        let Some(WireReply::Line('-', error)) = wire.pipeline(&commands).expect("replies").pop()
        else {
            return true;
        };
        assert!(error.starts_with("OOM"), "{template}: {error}");
        false
    }
}

fn check_levels(floor_mib: &str, levels_mib: &[u64]) {
    let (server, volume) = SmallVolume::start(&[
        ("KVSTORE_TOKEN", ROOT_TOKEN),
        ("KVSTORE_FREE_SPACE_FLOOR_MB", floor_mib),
    ]);
    let token = run_token_command(&server, "create worker --rights read,write,reserve");
    let mut root = authenticate(&server, ROOT_TOKEN);
    let mut worker = authenticate(&server, &token);
    let mut source = CommandSource::new();
    for n in 1..600 {
        root.query(&format!(
            "RPUSH list {n} {n}; SADD set {n}; ZADD zset {n} {n}; HSET hash {n} {n:050}; HSET small {n} 1; XADD stream 1-{n} a b"
        ));
    }
    root.query("XGROUP CREATE stream group 0; XREADGROUP GROUP group me STREAMS stream >");
    for template in ["SET cached V", "HSET hash cached V", "LSET list 0 V"] {
        assert!(source.send(&mut root, template, 7_000_000));
    }
    for level in levels_mib.iter().map(|level| level * MIB) {
        for _ in 0..120 {
            let is_removal = source.rng.random_ratio(1, 3);
            let template = if is_removal { REMOVALS } else { ADDITIONS }
                .choose(&mut source.rng)
                .expect("a template");
            let size = *SIZES.choose(&mut source.rng).expect("a size");
            let has_reserve = source.rng.random();
            volume.set_free_bytes(level);
            let is_accepted =
                source.send(if has_reserve { &mut worker } else { &mut root }, template, size);
            // The server's background work changes the free space too, so a rule is checked only if
            // it applies both before and after the command.
            let free = volume.free_bytes();
            let case = format!(
                "{template}, size {size}, reserve {has_reserve}, {level} then {free} bytes free"
            );
            if is_removal || has_reserve && level.min(free) >= 96 * MIB {
                assert!(is_accepted, "{case}");
            } else if level.max(free + 2 * size as u64) < 48 * MIB {
                assert!(!is_accepted, "{case}");
            }
            assert!(free > 0, "{case}");
        }
    }
}

#[test]
fn random_commands_respect_the_levels() {
    check_levels("256", &[30, 140, 70, 56, 38]);
}

#[test]
fn low_floor_setting_does_not_lower_the_last_level() {
    check_levels("1", &[30]);
}

#[test]
fn each_class_of_writes_stops_at_its_level() {
    let (server, volume) = SmallVolume::start(&[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    let mut root = authenticate(&server, ROOT_TOKEN);
    root.query("RPUSH list 1 2 3 4 5 6 7 8; XGROUP CREATE stream group 0 MKSTREAM");
    root.query("XGROUP CREATECONSUMER stream group me");
    volume.set_free_bytes(52 * MIB);
    let mut worker = authenticate(
        &server,
        &run_token_command(&server, "create worker --rights read,write,reserve"),
    );
    for (free_mib, accepted_count) in
        [(260, 4), (254, 3), (66, 3), (63, 2), (50, 2), (47, 1), (2, 1)]
    {
        volume.set_free_bytes(free_mib * MIB);
        let replies = [
            root.query("LPOP list"),
            root.query(&format!("ZADD unacked_index 1 {free_mib}")),
            worker.query("RPUSH jobs retry"),
            root.query("RPUSH jobs new"),
        ];
        let accepted = replies.each_ref().map(|reply| !reply.starts_with("-OOM"));
        assert_eq!(
            accepted,
            [0, 1, 2, 3].map(|index| index < accepted_count),
            "{free_mib} MiB: {replies:?}"
        );
    }
    assert_eq!(
        root.query("XGROUP DELCONSUMER stream group me; XGROUP DESTROY stream group"),
        ":0; :1"
    );
    run_token_command(&server, "revoke worker");
}

#[test]
fn library_rules_and_shrinking_overwrites_are_bounded() {
    let (server, volume) = SmallVolume::start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut source = CommandSource::new();
    wire.query("RPUSH list a");
    for template in ["SET cached V", "HSET hash cached V", "LSET list 0 V"] {
        volume.set_free_bytes(500 * MIB);
        eventually("writes resume", || source.send(&mut wire, template, 2_300_000));
        volume.set_free_bytes(150 * MIB);
        let words: Vec<&[u8]> =
            template.trim_end_matches(" V").split(' ').map(str::as_bytes).collect();
        let shrink = |less: &usize| {
            let command = [&words[..], &[&source.text[..2_000_000 - less]]].concat();
            !wire.call(&command).to_string().starts_with("-OOM")
        };
        assert_eq!((0..20).take_while(shrink).count(), 9, "{template}");
    }
    assert!(source.send(&mut wire, "ZADD unacked_index N V", 1_000_000));
    assert!(!source.send(&mut wire, "ZADD unacked_index N V", 7_000_000));
    assert!(!source.send(&mut wire, "SET report:unacked_index V", 16));
}

/// Each pop logs the pages that it changes, which adds up to more than is free.
#[test]
fn log_of_many_pops_does_not_fill_the_disk() {
    let (server, volume) = SmallVolume::start(&[("KVSTORE_COLLECTION_PAGE_BYTES", "16000")]);
    let mut wire = RespClient::connect(&server);
    for _ in 0..8 {
        wire.query(&format!("RPUSH list{}", format!(" {:0100}", 1).repeat(1_000)));
    }
    volume.set_free_bytes(40 * MIB);
    for _ in 0..8_000 {
        assert_eq!(wire.query("LPOP list"), format!("{:0100}", 1));
        assert!(volume.free_bytes() > 0);
    }
    eventually("the log has exceeded the free space", || {
        server.metric("kvstore_engine_wal_bytes_total") > Some(45e6)
    });
}

#[test]
fn deletes_work_after_another_program_has_filled_the_disk() {
    let (server, volume) = SmallVolume::start(&[]);
    let mut wire = RespClient::connect(&server);
    let keys: Vec<_> = (0..20_000).map(|number| format!("{number:0200}")).collect();
    wire.fill(keys.iter().cloned());
    volume.set_free_bytes(0);
    for keys in keys.chunks(500) {
        assert_eq!(wire.query(&format!("DEL {}", keys.join(" "))), ":500");
    }
}
