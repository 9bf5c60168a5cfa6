//! Tests collections with tokens and TLS. Also tests that no client can see or change the internal
//! entries (parts) in which a paged collection is stored.

use std::process::Stdio;

use kvstore_testkit::TestCa;
use tempfile::TempDir;

use crate::{
    redis_protocol::access::{authenticate, run_token_command},
    support::{
        backend::{Backend, test_each_backend},
        collections::{
            KINDS, PART_PREFIX, assert_all_intact, block, create_all, element, flags, succeed,
            wait_for_blocked,
        },
        resp_client::{LISTEN, RespClient, assert_starts_with, port, start},
        running::{ServerProcess, eventually, expect_exit, run, text},
    },
};

const ROOT_TOKEN: &str = "first-secret";

#[test]
fn notifications_and_combined_sets_respect_prefixes() {
    let (server, _dir) = start(&["--token", ROOT_TOKEN]);
    let create = ["token", "create", "a", "--rights", "read,write", "--prefix", "a:"];
    let token = server.client(&[&create[..], &["--token", ROOT_TOKEN]].concat(), b"");
    let [mut root, mut limited] = [ROOT_TOKEN, expect_exit(&token, 0).trim()].map(|token| {
        let mut wire = RespClient::connect(&server);
        succeed(&mut wire, &format!("AUTH {token}"));
        wire
    });
    for command in [
        "ZUNIONSTORE a:1 1 b:1",
        "SUNIONSTORE b:1 a:1",
        "BITOP NOT a:1 b:1",
        "PFMERGE a:1 b:1",
        "XGROUP CREATE b:1 g 0 MKSTREAM",
        "XREADGROUP GROUP g c STREAMS b:1 >",
        "CONFIG SET notify-keyspace-events Ex",
    ] {
        assert_starts_with(&limited.query(command), "-NOPERM");
    }
    succeed(&mut limited, "SUBSCRIBE __keyevent@0__:set");
    succeed(&mut root, "SET b:1 secret");
    succeed(&mut root, "SET a:1 v");
    assert_eq!(limited.next(), "[message __keyevent@0__:set a:1]");
}

test_each_backend!(parts_are_hidden_from_all_commands);

fn parts_are_hidden_from_all_commands(backend: Backend) {
    let (server, _storage) = backend.start(&flags("60000"));
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "");
    // Keys just below and above the range that is reserved for parts remain ordinary keys.
    let (below, above) = ("\u{10ffff}\u{10ffff}a", "\u{10ffff}\u{10ffff}z");
    succeed(&mut wire, &format!("MSET {below} 1 {above} 1"));
    let keys = format!("[hash list set stream zset {below} {above}]");
    assert_eq!(wire.query("KEYS *; SCAN 0; DBSIZE"), format!("{keys}; [0 {keys}]; :7"));
    assert_eq!(
        wire.query("MULTI; KEYS *; DBSIZE; EXEC"),
        format!("+OK; +QUEUED; +QUEUED; [{keys} :7]")
    );
    assert_eq!(wire.query(&format!("KEYS {PART_PREFIX}*; SCAN 0 MATCH *kv-part*")), "[]; [0 []]");
    // Retry, because `INFO` waits only briefly for the keys to be counted before it replies.
    eventually("the keys are counted", || wire.query("INFO keyspace").contains("db0:keys=7,"));
    for kind in KINDS {
        assert_eq!(wire.query(&format!("SCAN 0 TYPE {kind}")), format!("[0 [{kind}]]"));
    }
    assert!(!wire.query(&["RANDOMKEY"; 50].join("; ")).contains("kv-part"));
    assert_eq!(
        wire.eval("redis.call('COPY', 'zset', 'new') return redis.call('KEYS', '*kv-part*')"),
        "[]",
        "a script must not see the parts that it has written"
    );
    for command in [
        "GET #",
        "SET # 1",
        "MSET a 1 # 1",
        "DEL #",
        "INCR #",
        "EXPIRE # 1",
        "RPUSH # a",
        "BLPOP # 0",
        "RENAME list #",
        "LMOVE list # LEFT LEFT",
        "EVAL return(redis.call('SET',ARGV[1],1)) 0 #",
    ] {
        let reply = wire.query(&command.replace('#', &format!("{PART_PREFIX}o1")));
        assert!(reply.starts_with("-NOPERM"), "{command}: {reply}");
    }

    succeed(&mut wire, "SELECT 1");
    create_all(&mut wire, "");
    assert_eq!(wire.query("SELECT 0; FLUSHDB; DBSIZE; SELECT 1; DBSIZE"), "+OK; +OK; :0; +OK; :5");
    assert_all_intact(&mut wire, "");
    assert_eq!(wire.query("FLUSHALL; SELECT 0; RANDOMKEY; DBSIZE"), "+OK; +OK; nil; :0");
}

fn start_with_tokens(dir: &TempDir) -> ServerProcess {
    let environment = [("KVSTORE_TOKEN", ROOT_TOKEN)];
    ServerProcess::start_with(&dir.path().join("data"), &flags("60000"), &environment)
}

#[test]
fn permissions_on_a_key_cover_its_elements() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_tokens(&dir);
    let token = |arguments| authenticate(&server, &run_token_command(&server, arguments));
    let mut admin = authenticate(&server, ROOT_TOKEN);
    let mut app = token("create app --rights read,write --prefix app:");
    create_all(&mut admin, "other:");
    create_all(&mut app, "app:");
    for command in [
        "LRANGE other:list 0 -1",
        "LPUSH other:list a",
        "LMOVE app:list other:list LEFT LEFT",
        "LMOVE other:list app:list LEFT LEFT",
        "BLPOP app:empty other:empty 0",
        "BLMOVE app:list other:list LEFT LEFT 0",
        "SUNION app:set other:set",
        &format!("SMOVE app:set other:set {}", element(0)),
        "ZSCAN other:zset 0",
        "XREAD BLOCK 0 STREAMS app:stream other:stream $ $",
        "HGET other:hash a",
        "COPY other:zset app:copy",
        "RENAME app:zset other:new",
        "EVAL redis.call('LPOP','app:list')redis.pcall('LPOP','other:list') 0",
    ] {
        let reply = app.query(command);
        assert!(reply.starts_with("-NOPERM"), "{command}: {reply}");
    }
    assert_all_intact(&mut app, "app:");
    assert_eq!(app.query("FLUSHALL; DBSIZE"), "+OK; :0");

    let (mut reader, mut writer) =
        (token("create reader --rights read"), token("create writer --rights write"));
    for command in ["RPUSH other:list a", "BLPOP other:list 0", "SPOP other:set"] {
        assert_starts_with(&reader.query(command), "-NOPERM");
    }
    for command in ["LPOP other:list", "BZPOPMIN other:zset 0", "SMEMBERS other:set"] {
        assert_starts_with(&writer.query(command), "-NOPERM");
    }
    assert_all_intact(&mut reader, "other:");
}

#[test]
fn blocked_client_is_disconnected_when_its_token_is_revoked() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_tokens(&dir);
    let secret = run_token_command(&server, "create worker --rights read,write --prefix jobs");
    let mut admin = authenticate(&server, ROOT_TOKEN);
    let mut worker =
        block(authenticate(&server, &secret), &mut admin, "BLPOP jobs 0; BLPOP jobs 0");
    assert_eq!(admin.query("RPUSH jobs first"), ":1");
    assert_eq!(worker.next(), "[jobs first]");
    wait_for_blocked(&mut admin, 1);
    run_token_command(&server, "revoke worker");
    assert_eq!(admin.query("RPUSH jobs second"), ":1");
    let rest = worker.read_to_end();
    assert!(rest.is_empty() || rest.starts_with("-NOAUTH"), "{rest}");
    wait_for_blocked(&mut admin, 0);
    assert_eq!(admin.query("LRANGE jobs 0 -1"), "[second]");
}

#[test]
fn blocking_commands_work_over_tls() {
    let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
    let issued = authority.issue(&["127.0.0.1"]).expect("a certificate");
    let (certificate, key) = issued.write_to(dir.path()).expect("files");
    let environment = [
        ("KVSTORE_TLS_CERT", certificate.to_str().expect("UTF-8")),
        ("KVSTORE_TLS_KEY", key.to_str().expect("UTF-8")),
    ];
    let server = ServerProcess::start_with(&dir.path().join("data"), &LISTEN, &environment);
    let cli = |line: &str| {
        let mut command = kvstore_testkit::program("redis-cli");
        command.args(["-h", "127.0.0.1", "-p", &port(&server).to_string(), "--tls", "--cacert"]);
        command.arg(authority.file()).args(line.split(' '));
        command
    };
    let query = |line: &str| expect_exit(&run(cli(line), b""), 0);
    let wait_for = |line: &str| eventually(line, || query("INFO clients").contains(line));
    let start_worker = || {
        let worker = cli("BLPOP jobs 0").stdout(Stdio::piped()).spawn().expect("redis-cli starts");
        wait_for("blocked_clients:1");
        worker
    };

    let mut killed = start_worker();
    killed.kill().and(killed.wait()).expect("redis-cli exits");
    wait_for("blocked_clients:0");
    let worker = start_worker();
    assert_eq!(query("RPUSH jobs a b"), "2\n");
    wait_for("blocked_clients:0");
    assert_eq!(text(&worker.wait_with_output().expect("redis-cli exits").stdout), "jobs\na\n");
    assert_eq!(query("LRANGE jobs 0 -1"), "b\n");
}
