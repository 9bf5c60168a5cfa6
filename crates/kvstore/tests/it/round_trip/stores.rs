//! Generates stores at the limits of a server, and reads them back through the Redis protocol.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{
    redis_protocol::long_names::{random_name, scan_all, with_name},
    support::{
        collections::succeed,
        noise::{noise, seed},
        resp_client::{RespClient, WireReply},
        running::eventually,
    },
};

/// The commands that add the value `$` to a key of each type.
const ADDITIONS: [&str; 6] =
    ["SET # $", "RPUSH # $", "SADD # $", "ZADD # 0.1 $", "HSET # f $", "XADD # * f $"];
pub(super) const LARGE_KEYS_MAX: usize = 8;
const EXPIRY_TIMES: [&str; 3] =
    ["PERSIST #", "PEXPIREAT # 4102444800001", "PEXPIREAT # 253370764799999"];

/// The type, expiry time and a hash of the contents of each key, by database and name.
pub(super) type StoreContents = BTreeMap<(u8, Vec<u8>), String>;

pub(super) struct StoreGenerator {
    port: u16,
    random: StdRng,
}

impl StoreGenerator {
    pub(super) fn new(port: u16) -> Self {
        Self { port, random: StdRng::seed_from_u64(seed()) }
    }

    /// Adds small and paged keys of every type to all databases.
    pub(super) fn add_ordinary_keys(&mut self, name_bytes_max: usize) {
        let mut wire = RespClient::connect_to_port(self.port);
        for database in 0..16 {
            succeed(&mut wire, &format!("SELECT {database}"));
            for (number, addition) in ADDITIONS.into_iter().enumerate() {
                let is_paged = (database + number) % 3 == 0;
                let name = match (database, number) {
                    _ if database == number => Vec::new(),
                    (8, 0 | 1) => vec![number as u8 + 1; name_bytes_max],
                    _ => [random_name(&mut self.random), vec![number as u8]].concat(),
                };
                let mut commands = with_name("DEL new", b"");
                for index in 0..if is_paged { 300 } else { 2 } {
                    let mut command =
                        with_name(&addition.replace("# f", &format!("# f{index}")), b"new")
                            .remove(0);
                    *command.last_mut().expect("a value") =
                        noise(self.random.random(), self.random.random_range(0..200));
                    commands.push(command);
                }
                if addition.starts_with("XADD") && database % 2 == 0 {
                    let groups = "XGROUP CREATE new # 0; XREADGROUP GROUP # # COUNT 200 STREAMS new >; XGROUP CREATECONSUMER new # idle";
                    commands.extend(with_name(groups, &noise(self.random.random(), 1_024)));
                }
                let expiry = EXPIRY_TIMES.choose(&mut self.random).expect("a time");
                commands.extend(with_name(&format!("RENAME new #; {expiry}"), &name));
                let replies = wire.pipeline(&commands).expect("replies");
                assert_eq!(replies.iter().find(|reply| is_error(reply)), None, "{addition}");
            }
        }
    }

    /// Adds the largest value or element of `count` types that the server accepts, exactly or, for a
    /// large limit, to within 1%. Their bytes are those that JSON keeps, or makes four or six
    /// times as large.
    pub(super) fn add_largest_values(&mut self, value_bytes_max: usize, count: usize) {
        let first_byte = self.random.random_range(0..3);
        let others = ["XADD # * f $ g $", "HSET # small 1; HSET # f $"];
        let additions = ADDITIONS.into_iter().chain(others).enumerate().cycle();
        for (number, addition) in additions.skip(self.random.random_range(1..7)).take(count) {
            let byte = if number == 7 { b'a' } else { [1, 0xff, 0][(first_byte + number) % 3] };
            let name =
                [random_name(&mut self.random), b"large".into(), vec![number as u8]].concat();
            let is_accepted = |bytes| {
                let mut commands = with_name(&format!("DEL #; {addition}"), &name);
                commands
                    .iter_mut()
                    .flatten()
                    .filter(|word| *word == b"$")
                    .for_each(|word| *word = vec![byte; bytes]);
                let mut wire = RespClient::connect_to_port(self.port);
                commands.chunks(1).all(|command| {
                    wire.pipeline(command).is_ok_and(|replies| !is_error(&replies[0]))
                })
            };
            // Rejections are cheap, so the search starts at the top.
            let mut sizes = (25..=100).rev().map(|percent| value_bytes_max * percent / 100);
            let mut largest = sizes.find(|bytes| is_accepted(*bytes)).expect(addition);
            if value_bytes_max < 1 << 20 {
                for step in (0..10).rev().map(|bit| 1 << bit) {
                    largest += if is_accepted(largest + step) { step } else { 0 };
                }
                assert!(is_accepted(largest));
            }
        }
    }
}

pub(super) fn contents(port: u16) -> StoreContents {
    let mut wire = RespClient::connect_to_port(port);
    let mut contents = StoreContents::new();
    for database in 0..16 {
        succeed(&mut wire, &format!("SELECT {database}"));
        for name in scan_all(&mut wire, b"*") {
            let WireReply::Bulk(name) = name else { panic!("{name}") };
            let mut read = |command: &str| {
                let mut reply = WireReply::Bulk(Vec::new());
                eventually(command, || {
                    reply = wire.pipeline(&with_name(command, &name)).expect("a reply").remove(0);
                    !matches!(&reply, WireReply::Line('-', text) if text.starts_with("TRYAGAIN"))
                });
                assert!(!is_error(&reply), "{command}: {reply}");
                reply
            };
            let kind = read("TYPE #").to_string();
            let mut digest = 0;
            let mut add = |reply: &WireReply| digest ^= hash(reply);
            match &*kind {
                "+string" => add(&read("GET #")),
                "+list" => add(&read("LRANGE # 0 -1")),
                "+zset" => add(&read("ZRANGE # 0 -1")),
                "+set" => parts(&read("SMEMBERS #")).iter().for_each(add),
                "+hash" => parts(&read("HGETALL #"))
                    .chunks(2)
                    .for_each(|pair| add(&WireReply::List('*', pair.into()))),
                _ => add(&read("XRANGE # - +")),
            }
            let expiry = read("PEXPIRETIME #");
            let extra = match &*kind {
                "+zset" => hash(&read("ZCOUNT # 0.1 0.1")),
                "+stream" => hash(&groups(&mut wire, &name)),
                _ => 0,
            };
            let description = format!("{kind} {expiry} {digest:x} {extra:x}");
            contents.insert((database, name), description);
        }
    }
    contents
}

/// Returns the groups of a stream and their pending entries, without idle times.
fn groups(wire: &mut RespClient, stream: &[u8]) -> WireReply {
    let groups = wire.call(&[b"XINFO", b"GROUPS", stream]);
    let mut all = parts(&groups).to_vec();
    for group in parts(&groups) {
        let WireReply::Bulk(group) = &parts(group)[1] else { panic!("{group}") };
        let pending = wire.call(&[b"XPENDING", stream, group, b"-", b"+", b"1000"]);
        all.extend(
            parts(&pending).iter().flat_map(|entry| [0, 1, 3].map(|at| parts(entry)[at].clone())),
        );
    }
    WireReply::List('*', all)
}

fn parts(reply: &WireReply) -> &[WireReply] {
    if let WireReply::List(_, parts) = reply { parts } else { panic!("{reply}") }
}

fn hash(reply: &WireReply) -> u64 {
    let hash = match reply {
        WireReply::Line(_, text) => blake3::hash(text.as_bytes()),
        WireReply::Bulk(bytes) => blake3::hash(bytes),
        WireReply::List(_, parts) => {
            blake3::hash(&Vec::from_iter(parts.iter().flat_map(|part| hash(part).to_le_bytes())))
        }
    };
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("eight bytes"))
}

fn is_error(reply: &WireReply) -> bool {
    matches!(reply, WireReply::Line('-', _))
}
