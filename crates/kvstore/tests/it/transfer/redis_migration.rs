//! Moves data from a real Redis into kvstore and back, and compares what Redis clients see in each
//! server.

use std::collections::BTreeMap;

use kvstore_testkit::ChildProcess;
use tempfile::TempDir;

use crate::{
    support::{
        backend::Backend,
        resp_client::{CommandArgs, LISTEN, RespClient, WireReply, split_command, start},
        running::{ServerProcess, expect_exit, text},
    },
    transfer::import_foreign::{redis, redis_cli},
};

/// A real Redis and a connection to it.
struct RealRedis {
    _process: ChildProcess,
    dir: TempDir,
    port: u16,
    wire: RespClient,
}

impl RealRedis {
    fn start() -> Self {
        let dir = TempDir::new().expect("a directory");
        let (process, port) = redis(dir.path());
        Self { _process: process, dir, port, wire: RespClient::connect_to_port(port) }
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Saves an RDB file and returns its path.
    fn save(&mut self) -> String {
        assert_eq!(self.wire.query("SAVE"), "+OK");
        self.dir.path().join("dump.rdb").to_str().expect("UTF-8").to_owned()
    }
}

/// Fills three databases with small and large values of every type.
pub(super) fn fill(wire: &mut RespClient) {
    let mut commands: Vec<CommandArgs> = Vec::new();
    let mut add = |words: &[&[u8]]| commands.push(words.iter().map(|w| w.to_vec()).collect());
    let odd: [&[u8]; 5] = [b"\xff\x00", b"", b"\"\\\r\n", "\u{10FE80}é".as_bytes(), b"17"];
    for (database, large) in [("0", 2_500), ("1", 150), ("15", 33)] {
        add(&[b"SELECT", database.as_bytes()]);
        add(&[b"SET", b"same name", database.as_bytes()]);
        add(&[b"SET", b"json", b"{\"a\": 1}"]);
        let scores = ["-inf", "0.1", "0.1", "1e300", "-3"].map(str::as_bytes);
        for (index, (bytes, score)) in odd.into_iter().zip(scores).enumerate() {
            add(&[b"SET", &[b"id:", bytes].concat(), bytes]);
            add(&[b"RPUSH", b"list\x81", bytes, bytes]);
            add(&[b"SADD", b"set\x81", bytes]);
            add(&[b"ZADD", b"zset\x81", score, bytes]);
            add(&[b"HSET", b"hash\x81", bytes, bytes]);
            add(&[b"XADD", b"stream\x81", format!("5-{index}").as_bytes(), bytes, bytes]);
        }
        for number in 0..large {
            let member = [format!("member {number:020}").as_bytes(), b"\xfe"].concat();
            let score = (f64::from(number % 70) / 7.0).to_string();
            add(&[b"RPUSH", b"large list", &member]);
            add(&[b"SADD", b"large set", &member]);
            add(&[b"ZADD", b"large zset", score.as_bytes(), &member]);
            add(&[b"HSET", b"large hash", &member, &member]);
            add(&[b"XADD", b"large stream", format!("{number}-1").as_bytes(), b"f", &member]);
        }
        add(&[b"RPUSH", b"wide list", &[b'a'; 700_000], &[0xff; 700_000], b"c"]);
        for stream in [&b"stream\x81"[..], b"large stream", b"empty stream"] {
            add(&[b"XADD", stream, b"9000-5", b"deleted", b"entry"]);
            add(&[b"XDEL", stream, b"9000-5"]);
        }
        for name in [&b"id:17"[..], b"hash\x81", b"zset\x81", b"large list", b"large hash"] {
            add(&[b"PEXPIREAT", name, b"4102444800123"]);
        }
    }
    for chunk in commands.chunks(1_000) {
        let replies = wire.pipeline(chunk).expect("replies");
        assert!(!replies.iter().any(|reply| matches!(reply, WireReply::Line('-', _))));
    }
}

/// The type, the expiry time and the value of every key, by database and name.
pub(super) type RedisContents = BTreeMap<(u8, Vec<u8>), (String, WireReply, Vec<Vec<WireReply>>)>;

pub(super) fn contents(wire: &mut RespClient) -> RedisContents {
    let mut contents = RedisContents::new();
    for database in 0..16 {
        wire.query(&format!("SELECT {database}"));
        let WireReply::List(_, names) = wire.call(&[b"KEYS", b"*"]) else {
            unreachable!("no keys")
        };
        for name in names {
            let WireReply::Bulk(name) = name else { unreachable!("not a name") };
            let kind = wire.call(&[b"TYPE", &name]).to_string();
            let (command, width, is_unordered) = match &*kind {
                "+string" => ("MGET", 1, false),
                "+list" => ("LRANGE 0 -1", 1, false),
                "+set" => ("SMEMBERS", 1, true),
                "+zset" => ("ZRANGE 0 -1 WITHSCORES", 2, false),
                "+hash" => ("HGETALL", 2, true),
                _ => ("XRANGE - +", 1, false),
            };
            let mut command = split_command(command);
            command.insert(1, name.clone());
            let reply = wire.pipeline(&[command]).expect("a reply").remove(0);
            let WireReply::List(_, items) = reply else { unreachable!("{kind}: {reply}") };
            let mut elements: Vec<_> = items.chunks(width).map(<[_]>::to_vec).collect();
            if is_unordered {
                elements.sort();
            }
            // Redis versions print the same score with different digits.
            for score in
                elements.iter_mut().filter(|_| kind == "+zset").flat_map(|pair| pair.last_mut())
            {
                let number: f64 = score.to_string().parse().expect("a score");
                *score = WireReply::Line(',', number.to_string());
            }
            let expiry = wire.call(&[b"PEXPIRETIME", &name]);
            contents.insert((database, name), (kind, expiry, elements));
        }
    }
    contents
}

#[track_caller]
pub(super) fn assert_same_contents(wire: &mut RespClient, expected: &RedisContents) {
    let actual = contents(wire);
    assert_eq!(actual.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    for ((database, name), value) in expected {
        assert!(actual.get(&(*database, name.clone())) == Some(value), "{database} {}", text(name));
    }
    // A stream must not reuse the ID of a deleted entry.
    wire.query("SELECT 0");
    for stream in [&b"stream\x81"[..], b"large stream", b"empty stream"] {
        let reply = wire.call(&[b"XADD", stream, b"9000-5", b"f", b"v"]).to_string();
        assert!(reply.contains("equal or smaller"), "{}: {reply}", text(stream));
    }
}

/// Runs an import and returns its stdout and stderr.
#[track_caller]
pub(super) fn import(
    server: &ServerProcess,
    arguments: &[&str],
    stdin: &[u8],
    code: i32,
) -> (String, String) {
    let output = server.client(&[&["import"], arguments].concat(), stdin);
    (expect_exit(&output, code), text(&output.stderr))
}

#[test]
fn contents_are_identical_after_an_import_and_an_export() {
    let (mut source, mut destination) = (RealRedis::start(), RealRedis::start());
    fill(&mut source.wire);
    let expected = contents(&mut source.wire);
    let (server, _dir) = start(&[]);
    // The import and the exported commands must replace these keys instead of extending them.
    for wire in [&mut RespClient::connect(&server), &mut destination.wire] {
        wire.call(&[b"RPUSH", b"large list", b"old"]);
        wire.call(&[b"SET", b"hash\x81", b"old", b"EX", b"5000"]);
    }
    let (stdout, _) = import(&server, &["--from-redis", &source.url()], b"", 0);
    assert_eq!(stdout, format!("{} entries stored\n", expected.len()));
    assert_same_contents(&mut RespClient::connect(&server), &expected);

    let exported = server.client(&["export", "--format", "resp"], b"");
    expect_exit(&exported, 0);
    let piped = text(&redis_cli(destination.port, &["--pipe"], &exported.stdout));
    assert!(piped.contains("errors: 0,"), "{piped}");
    assert_same_contents(&mut destination.wire, &expected);
    let (_, stderr) = import(&server, &["-"], &exported.stdout[..100], 2);
    assert!(stderr.contains("redis-cli --pipe"), "{stderr}");

    RespClient::connect(&server).query("FLUSHALL");
    let piped =
        text(&redis_cli(crate::support::resp_client::port(&server), &["--pipe"], &exported.stdout));
    assert!(piped.contains("errors: 0,"), "{piped}");
    assert_same_contents(&mut RespClient::connect(&server), &expected);
}

#[test]
fn xsetid_replies_as_redis_does() {
    let commands = "XSETID s 1; SET t v; XSETID t 1; XADD s 5-1 f v; XSETID s 5; XSETID s x; \
        XSETID s 9 ENTRIESADDED -1; XSETID s 9 ENTRIESADDED 0; XSETID s 9 MAXDELETEDID 10; \
        XSETID s 9 ENTRIESADDED; XSETID s 9 ENTRIESADDED 3 MAXDELETEDID 2; XADD s 8 f v; \
        XSETID s 7-3; XADD s 7-* f v";
    let (server, _dir) = start(&[]);
    assert_eq!(
        RespClient::connect(&server).query(commands),
        RealRedis::start().wire.query(commands)
    );
}

#[test]
fn rdb_file_is_imported_like_its_server() {
    let mut source = RealRedis::start();
    fill(&mut source.wire);
    let path = source.save();
    let (server, _storage) = Backend::Postgres.start(&LISTEN);
    let mut corrupt = std::fs::read(&path).expect("the file");
    *corrupt.last_mut().expect("a checksum") ^= 1;
    let (_, stderr) = import(&server, &["-"], &corrupt, 2);
    assert!(stderr.contains("checksum") && stderr.contains("nothing was stored"), "{stderr}");
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":0");
    import(&server, &[&path], b"", 0);
    assert_same_contents(&mut RespClient::connect(&server), &contents(&mut source.wire));
}

#[test]
fn database_pattern_and_prefix_select_and_rename_keys() {
    let mut source = RealRedis::start();
    source.wire.query("SET a 0; RPUSH app:b 0; SELECT 1; SET a 1; SET app:c 1");
    let (url, path) = (source.url(), source.save());
    let (server, _dir) = start(&[]);
    let (first, second) = (format!("{url}/0"), format!("{url}/1"));
    for (arguments, keys) in [
        (&["--from-redis", &second][..], "db1:a\ndb1:app:c\n"),
        (&["--from-redis", &url, "--match", "app:*"], "app:b\ndb1:app:c\n"),
        (&[&path, "--match", "app:*"], "app:b\ndb1:app:c\n"),
        (&[&path, "--match", "?", "--prefix", "old:"], "db1:old:a\nold:a\n"),
        (&["--from-redis", &first, "--prefix", "db7:"], "db7:a\ndb7:app:b\n"),
        (&["--from-redis", &second, "--prefix", "db0:"], "a\napp:c\n"),
    ] {
        let (_, stderr) = import(&server, arguments, b"", 0);
        assert_eq!(expect_exit(&server.client(&["list", "--keys-only"], b""), 0), keys);
        let is_one_database = arguments.contains(&&*first) || arguments.contains(&&*second);
        assert_eq!(stderr.contains("also contain keys"), is_one_database, "{stderr}");
        RespClient::connect(&server).query("FLUSHALL");
    }
    let (_, stderr) = import(&server, &["-", "--match", "*"], br#"{"key":"a","value":"1"}"#, 2);
    assert!(stderr.contains("--match only applies"), "{stderr}");
    for (command, advice) in [("import", "--from-redis"), ("export", "--format resp")] {
        let stderr = text(&server.client(&[command, &url], b"").stderr);
        assert!(stderr.contains(advice), "{stderr}");
    }
}

#[test]
fn consumer_groups_and_counters_survive_imports_and_exports() {
    const STATE: &str = "PFCOUNT sparse; PFCOUNT dense; XINFO GROUPS jobs; XPENDING jobs a; \
        XINFO GROUPS empty";
    let mut source = RealRedis::start();
    source.wire.eval(
        "for i = 1, 2500 do redis.call('XADD', 'jobs', i, 'f', i) \
         redis.call('PFADD', 'dense', i, -i) redis.call('PFADD', 'sparse', i % 300) end",
    );
    source.wire.query(
        "XGROUP CREATE jobs a 0; XGROUP CREATE jobs b $; XGROUP CREATE empty c $ MKSTREAM; \
         XREADGROUP GROUP a ann COUNT 1500 STREAMS jobs >; XGROUP CREATECONSUMER jobs b cy; \
         XREADGROUP GROUP a bob COUNT 7 STREAMS jobs >; XACK jobs a 2",
    );
    let (url, path) = (source.url(), source.save());
    let expected = source.wire.query(STATE);
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut check = |arguments: &[&str], input: &[u8]| {
        wire.query("FLUSHALL");
        import(&server, arguments, input, 0);
        assert_eq!(wire.query(STATE), expected, "{arguments:?}");
    };
    check(&["--from-redis", &url], b"");
    check(&[&path], b"");
    check(&["-"], &server.client(&["export"], b"").stdout);

    source.wire.query("FLUSHALL");
    let commands = server.client(&["export", "--format", "resp"], b"").stdout;
    source.wire.send(&[&commands[..], b"ECHO end\r\n"].concat()).expect("sent");
    while source.wire.next() != "end" {}
    assert_eq!(source.wire.query(STATE), expected);
}

#[test]
fn import_reports_everything_that_it_cannot_copy_exactly() {
    let mut source = RealRedis::start();
    let long = "q".repeat(300);
    source.wire.query(&format!(
        "SET db1:a 0; PFADD visitors ann; XGROUP CREATE events workers $ MKSTREAM; SET {long} v; \
         SET big {}; SELECT 1; SET a 1",
        "v".repeat(2_000)
    ));
    source.wire.call(&[b"SET", b"", b"v"]);
    let (url, path) = (source.url(), source.save());
    let (server, _dir) = start(&["--max-value-bytes", "1000"]);
    for arguments in [&["--from-redis", &url][..], &[&path]] {
        let (_, stderr) = import(&server, arguments, b"", 2);
        assert!(stderr.contains("(key \"big\")"), "{stderr}");
        let (stdout, stderr) = import(&server, &[arguments, &["--skip-invalid"]].concat(), b"", 0);
        assert_eq!(stdout, "5 entries stored, 2 skipped\n");
        for warning in ["the key \"db1:a\" would become a key of database 1", "(key \"big\")"] {
            assert!(stderr.contains(warning), "{warning} is missing from {stderr}");
        }
    }
    let mut wire = RespClient::connect(&server);
    assert_eq!(
        wire.query(&format!("GET {long}; TYPE events; SELECT 1; GET a")),
        "v; +stream; +OK; 1"
    );

    let unnamed = kvstore_types::redis_names::stored_key(0, &[b'u'; 300]).unwrap();
    expect_exit(&server.client(&["put", &unnamed, "v"], b""), 0);
    expect_exit(&server.client(&["put", "empty", "--json", "{}"], b""), 0);
    let stderr = text(&server.client(&["export", "--format", "resp"], b"").stderr);
    assert!(stderr.contains("not find the data: \"uuu"), "{stderr}");
    assert!(stderr.contains("no empty hashes: \"empty\""), "{stderr}");
}

/// Hosted servers often forbid INFO and TIME, and limit a user to some keys.
#[test]
fn restricted_user_imports_the_keys_that_it_may_read() {
    let mut source = RealRedis::start();
    source.wire.query(
        "SET app:a 1 PX 9000500; SET secret 2; SELECT 3; SADD app:b 3; \
         ACL SETUSER mover on >pw ~app:* +@read +@connection -@dangerous",
    );
    let url = source.url().replace("//", "//mover:pw@");
    let (server, _dir) = start(&[]);
    let (_, stderr) = import(&server, &["--from-redis", &url], b"", 2);
    assert!(stderr.contains("the function libraries cannot be read"), "{stderr}");
    let keys_only = ["--from-redis", &url, "--accept-loss", "functions"];
    let (_, stderr) = import(&server, &keys_only, b"", 2);
    assert!(stderr.contains("the key \"secret\" cannot be read: NOPERM"), "{stderr}");
    let (stdout, _) = import(&server, &[&keys_only[..], &["--skip-invalid"]].concat(), b"", 0);
    assert_eq!(stdout, "2 entries stored, 1 skipped\n");
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("GET app:a; PERSIST app:a; SELECT 3; SMEMBERS app:b"), "1; :1; +OK; [3]");

    // Converting a string to a JSON value must not drop its expiry.
    import(&server, &["--from-redis", &url, "--match", "app:a", "--json"], b"", 0);
    assert_eq!(wire.query("SELECT 0; PERSIST app:a"), "+OK; :1");
    let (_, stderr) = import(&server, &["--from-redis", &url, "--resume"], b"", 2);
    assert!(stderr.contains("only supported for NDJSON"), "{stderr}");
    let (_, stderr) = import(&server, &["--from-redis", "$REDIS_URL"], b"", 2);
    assert!(stderr.contains("the Redis URL is a placeholder"), "{stderr}");

    source.wire.query("ACL SETUSER mover -select");
    let (_, stderr) = import(&server, &["--from-redis", &url, "--match", "app:*"], b"", 2);
    assert!(stderr.contains("may not access other databases"), "{stderr}");
    source.wire.query("CONFIG SET requirepass other");
    let (_, stderr) = import(&server, &["--from-redis", &source.url()], b"", 2);
    assert!(stderr.contains("Redis requires a password"), "{stderr}");
}

#[test]
fn json_dumps_keep_databases_types_and_expiry_times() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let lines = r#"{"db":2,"key":"a","ttl":9000,"type":"string","value":"1","size":1}
{"db":0,"key":"h","ttl":-1,"type":"hash","value":{"z":"1","a":"2"},"size":4}
{"db":0,"key":"z","ttl":-1,"type":"zset","value":[["b",2.5],["a","inf"],["c",1]],"size":4}
{"db":16,"key":"far","ttl":-1,"type":"set","value":["a"],"size":1}
"#;
    for input in [lines.to_owned(), format!("\u{feff}[{}]", lines.trim().replace('\n', ",\r\n"))] {
        let (stdout, stderr) = import(&server, &["-"], input.as_bytes(), 2);
        assert_eq!(stdout, "3 entries stored, 1 skipped\n");
        assert!(stderr.contains("the key \"far\" in database 16 cannot be stored"), "{stderr}");
        assert_eq!(
            wire.query("SELECT 0; HGETALL h; ZRANGE z 0 -1; GET a; SELECT 2; PERSIST a; FLUSHALL"),
            "+OK; [z 1 a 2]; [c b a]; nil; +OK; :1; +OK"
        );
    }

    let map = br#"{"visits":{"type":"string","value":"5"},
        "session:1":{"type":"list","value":["a","a"],"ttl":599.786,"expireat":4102444800.123},
        "old":{"type":"string","value":"x","ttl":5,"expireat":1000000000.0}}"#;
    assert_eq!(import(&server, &["-"], map, 0).0, "2 entries stored, 1 had expired\n");
    assert_eq!(
        wire.query("SELECT 0; GET visits; LRANGE session:1 0 -1; PEXPIRETIME session:1"),
        "+OK; 5; [a a]; :4102444800123"
    );
    let appended =
        br#"{"db":1,"key":"a","ttl":-1,"type":"string","value":"1"} {"key":"b","value":"2"}"#;
    assert_eq!(import(&server, &["-", "--keep-extra-keys"], appended, 0).0, "2 entries stored\n");
    // These inputs resemble Redis dumps but must be imported as ordinary maps of keys to JSON
    // objects. The first has `--format map`, and the second has a type that Redis does not have.
    import(&server, &["-", "--format", "map"], map, 0);
    let mixed = br#"{"title":{"type":"string","value":"x"},"size":{"type":"int","value":3}}"#;
    import(&server, &["-"], mixed, 2);
    import(&server, &["-", "--format", "map"], mixed, 0);
    assert_eq!(wire.query("HGET visits type; HGET title type"), "string; string");
}

#[test]
fn long_key_names_work_up_to_their_limit() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let [first, second] = ["a", "b"].map(|end| format!("{}{end}", "SELECT/".repeat(1_000)));
    assert_eq!(
        wire.query(&format!(
            "SELECT 3; GET {first}; SET {first} 1; RPUSH {second} 2 3; MGET {first}; LPOP {second}"
        )),
        "+OK; nil; +OK; :2; [1]; 2"
    );
    assert_eq!(wire.query(&format!("BLPOP {second} 1")), format!("[{second} 3]"));
    let listed = wire.query("KEYS SELECT/*");
    let listed = listed.trim_matches(['[', ']']);
    assert_eq!(listed, first);
    assert_eq!(wire.query(&format!("DEL {listed}; GET {first}")), ":1; nil");
    let too_long = wire.call(&[b"GET", &vec![b'k'; (1 << 20) + 1]]).to_string();
    assert!(too_long.ends_with("keys can have at most 1048576 bytes"), "{too_long}");
    let over_http = server.client(&["put", &"k".repeat(256), "v"], b"");
    expect_exit(&over_http, 2);
}

#[test]
fn dry_run_names_the_unsupported_commands_that_redis_has_served() {
    let (mut source, (server, _dir)) = (RealRedis::start(), start(&[]));
    let url = source.url();
    let notes = || {
        let output = server.client(&["import", "--from-redis", &url, "--dry-run"], b"");
        expect_exit(&output, 0);
        text(&output.stderr)
    };
    source.wire.query("SET a 1; CLIENT LIST");
    for notes in [notes(), notes()] {
        assert!(!notes.contains("support"), "{notes}");
    }
    source.wire.query("DUMP b; DUMP b; CLIENT UNPAUSE; CONFIG SET notify-keyspace-events KEA");
    let found = notes();
    for part in ["CLIENT UNPAUSE (1 call), ", "DUMP (2 calls);", "notify-keyspace-events"] {
        assert!(found.contains(part), "{found}");
    }
    source.wire.query("ACL SETUSER default -info");
    assert!(notes().contains("the check for unsupported commands was skipped"));
}
