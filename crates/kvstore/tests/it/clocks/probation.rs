//! Tests that nothing is deleted, skipped or remembered only because it looks expired on a wrong
//! clock.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use jiff::Timestamp;
use kvstore_testkit::Faults;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    server::{
        changes::json_body,
        collections::{call, get, request},
    },
    support::{
        collections::{add, element, succeed},
        resp_client::{LISTEN, RespClient},
        running::{ServerProcess, eventually, expect_exit, free_address, kvstore, run, text},
    },
};

pub(super) const DAY: i64 = 86_400;
/// A jump of this many seconds is followed at once and without probation.
const SMALL_JUMP: i64 = 800;
/// The TTL of the fields, which passes in either jump.
const TTL: i64 = 700;
/// With the default settings, hashes of these lengths are inline and paged.
pub(super) const LENGTHS: [usize; 2] = [2, 300];

/// A single node whose system clock a test can shift.
pub(super) struct ShiftedNode {
    pub(super) server: ServerProcess,
    faults: Faults,
    flags: &'static [&'static str],
    dir: TempDir,
}

impl ShiftedNode {
    pub(super) fn start(error: i64, flags: &'static [&'static str]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let faults = Faults::new(dir.path(), "node");
        faults.shift_clock(error);
        Self { server: serve(&dir, &faults, flags), faults, flags, dir }
    }

    pub(super) fn restart(self, error: i64) -> Self {
        let Self { server, faults, flags, dir } = self;
        server.stop();
        faults.shift_clock(error);
        Self { server: serve(&dir, &faults, flags), faults, flags, dir }
    }

    /// Changes the system clock of the running server, and waits until the store clock follows.
    pub(super) fn shift(&self, error: i64) {
        self.faults.shift_clock(error);
        eventually("the store clock follows", || {
            let ttl = self.query(&format!("SET probe 1 EXAT {}; TTL probe", now() + 9 * DAY));
            let ttl: i64 = ttl.trim_start_matches("+OK; :").parse().expect("a TTL");
            (9 * DAY - error - ttl).abs() < 100
        });
        self.query("DEL probe");
    }

    #[track_caller]
    pub(super) fn query(&self, commands: &str) -> String {
        succeed(&mut RespClient::connect(&self.server), commands)
    }

    /// Returns the number of stored fields, or 0 if the key holds no collection. A page that is
    /// addressed by its position counts the expired fields too.
    fn stored_fields(&self, key: &str) -> usize {
        let line = format!("GET elements/{key}/?cursor=@0&limit=1");
        let page = json_body(&request(&self.server, &line, "", &Value::Null));
        page["length"].as_u64().unwrap_or(0) as usize
    }

    /// Waits until the background task has deleted a field that has expired after this call began.
    fn wait_for_a_round(&self) {
        self.query("HSETEX marker PX 1 FIELDS 1 f 1");
        eventually("the marker is deleted", || self.stored_fields("marker") == 0);
    }
}

fn serve(dir: &TempDir, faults: &Faults, flags: &[&str]) -> ServerProcess {
    let mut command = kvstore(&["serve", "--listen", &free_address(), "--data-dir"]);
    command.arg(dir.path().join("data")).args(LISTEN).args(["--collect-every-ms", "500"]);
    command.args(flags).envs(faults.environment().expect("a library"));
    ServerProcess::start_command(command)
}

fn now() -> i64 {
    Timestamp::now().as_second()
}

/// Returns the commands that create a hash, all of whose fields expire after [`TTL`].
pub(super) fn expiring(key: &str, length: usize) -> String {
    let fields = Vec::from_iter((0..length).map(element)).join(" ");
    format!("{}; HEXPIRE {key} {TTL} FIELDS {length} {fields}", add("hash", key, 0..length))
}

/// What happens to a hash. `@` stands for its key, and `#` for its first field.
struct Case {
    name: &'static str,
    before: &'static str,
    /// The commands while the clock is wrong.
    during: &'static str,
    /// The key at which the fields are afterward.
    ends_at: &'static str,
    /// The number of fields that the commands have added or removed.
    difference: isize,
}

const fn case(
    name: &'static str,
    before: &'static str,
    during: &'static str,
    difference: isize,
) -> Case {
    Case { name, before, during, ends_at: "@", difference }
}

const CASES: [Case; 15] = [
    case("untouched", "PING", "PING", 0),
    case("mixed", "HSET @ plain 1", "PING", 1),
    case("read", "PING", "HGET @ #; HGETALL @; HLEN @; HSCAN @ 0; HTTL @ FIELDS 1 #", 0),
    case("written", "PING", "HSET @ new 1; HINCRBY @ number 1", 2),
    case("unchanged", "PING", "HDEL @ other; HPERSIST @ FIELDS 1 #; HEXPIRE @ 9 FIELDS 1 #", 0),
    case("emptied", "HSET @ plain 1", "HDEL @ plain", 0),
    case("emptied-by-ttl", "HSET @ plain 1", "HEXPIRE @ 0 FIELDS 1 plain", 0),
    case("later-deadline", "PING", "HSETEX @ PX 1 FIELDS 1 brief 1", 0),
    case("deleted-by-name", "PING", "HDEL @ #", -1),
    case("hidden-key", "EXPIRE @ 80000", "PING", 0),
    case("persisted", "HSET @ plain 1; EXPIRE @ 900000", "PERSIST @", 1),
    case("patched", "HSET @ plain 1", "PING", 2),
    case("appended", "PING", "PING", 1),
    Case { ends_at: "@-new", ..case("renamed", "HSET @ plain 1", "RENAME @ @-new", 1) },
    Case { ends_at: "@-new", ..case("copied", "HSET @ plain 1", "COPY @ @-new", 1) },
];

/// Returns each case with each length, and the key of its hash.
fn hashes() -> impl Iterator<Item = (&'static Case, usize, String)> {
    CASES
        .iter()
        .flat_map(|case| LENGTHS.map(|length| (case, length, format!("{}{length}", case.name))))
}

fn fill_in(commands: &str, key: &str) -> String {
    commands.replace('@', key).replace('#', &element(0))
}

fn fields_survive_and_are_deleted_on_time(correct_clock: fn(ShiftedNode) -> ShiftedNode) {
    let node = ShiftedNode::start(0, &[]);
    for (case, length, key) in hashes() {
        node.query(&format!("{}; {}", expiring(&key, length), fill_in(case.before, &key)));
    }

    let node = node.restart(DAY);
    node.wait_for_a_round();
    for (case, _, key) in hashes() {
        assert_eq!(node.query(&fill_in("HEXISTS @ #", &key)), ":0", "{key}");
        node.query(&fill_in(case.during, &key));
    }
    for length in LENGTHS {
        let patch = json!({"merge": {"new": "1"}});
        request(&node.server, &format!("PATCH kv/patched{length}/"), "", &patch);
        let append = json!({"type": "hash", "elements": [["new", "1"]]});
        call(&node.server, &format!("POST elements/appended{length}/"), &append);
        eventually("the later deadline is handled as usual", || {
            node.stored_fields(&format!("later-deadline{length}")) == length
        });
    }
    node.wait_for_a_round();

    let node = correct_clock(node);
    let mut wrong = Vec::new();
    for (case, length, key) in hashes() {
        let expected = format!(":{}", length.saturating_add_signed(case.difference));
        let found = node.query(&format!("HLEN {}", fill_in(case.ends_at, &key)));
        if found != expected {
            wrong.push(format!("{key} has {found} fields instead of {expected}"));
        }
    }
    assert_eq!(wrong, [""; 0]);

    // The wrong clock must not have postponed or removed any reminder.
    node.shift(SMALL_JUMP);
    for (case, _, key) in hashes() {
        let key = fill_in(case.ends_at, &key);
        eventually(&format!("the fields of {key} are deleted"), || {
            node.stored_fields(&key) <= case.difference.max(0).unsigned_abs()
        });
    }
}

#[test]
fn fields_survive_a_wrong_start_that_a_restart_corrects() {
    fields_survive_and_are_deleted_on_time(|node| node.restart(0));
}

#[test]
fn fields_survive_a_wrong_start_that_is_corrected_while_running() {
    fields_survive_and_are_deleted_on_time(|node| {
        node.shift(0);
        node
    });
}

#[test]
fn fields_survive_a_second_start_with_the_wrong_clock() {
    fields_survive_and_are_deleted_on_time(|node| {
        let node = node.restart(2 * DAY);
        node.wait_for_a_round();
        node.restart(0)
    });
}

/// After a long stop, the clock is right although it is on probation.
#[test]
fn deadlines_after_the_jump_are_deleted_while_the_others_are_retained() {
    const LATER: usize = 1_500;
    let node = ShiftedNode::start(0, &[]);
    let later_fields = Vec::from_iter((0..LATER).map(|number| format!("later{number} 1")));
    for (length, count) in LENGTHS.into_iter().zip([1, LATER]) {
        let fields = later_fields[..count].join(" ");
        node.query(&expiring(&format!("h{length}"), length));
        node.query(&format!("HSETEX h{length} EX {} FIELDS {count} {fields}", DAY + TTL));
    }
    node.query(&format!("HSETEX alone EX {} FIELDS 1 later 1", DAY + TTL));

    let node = node.restart(DAY);
    node.shift(DAY + SMALL_JUMP);
    eventually("the hash without retained fields is deleted", || node.stored_fields("alone") == 0);
    for length in LENGTHS {
        eventually("only the retained fields remain", || {
            node.stored_fields(&format!("h{length}")) == length
        });
        assert_eq!(node.query(&format!("HLEN h{length}")), ":0");
    }
    eventually("the retained fields are no backlog", || {
        node.server.metric("kvstore_expired_fields_delay_seconds") == Some(0.0)
    });
}

/// An entry that has been written under the wrong clock would be deleted at its expiry.
#[test]
fn read_does_not_end_the_protection_of_a_key_that_expires_after_the_jump() {
    let node = ShiftedNode::start(0, &[]);
    for length in LENGTHS {
        let key = format!("h{length}");
        node.query(&format!("{}; EXPIRE {key} {}", expiring(&key, length), DAY + TTL));
    }

    let node = node.restart(DAY);
    assert_eq!(node.query("HLEN h2; HLEN h300"), ":0; :0");
    node.shift(DAY + SMALL_JUMP);
    assert_eq!(node.query("EXISTS h2 h300"), ":0");
    node.wait_for_a_round();

    assert_eq!(node.restart(0).query("HLEN h2; HLEN h300"), ":2; :300");
}

#[test]
fn new_field_does_not_inherit_the_ttl_of_a_hash_with_only_retained_fields() {
    let node = ShiftedNode::start(0, &[]);
    node.query(&format!("{}; EXPIRE h {}", expiring("h", 2), 9 * DAY));

    let node = node.restart(DAY);
    assert_eq!(node.query("HSET h new 1; TTL h; HLEN h"), ":1; :-1; :1");
}

#[test]
fn creating_a_token_keeps_the_tokens_that_only_look_expired() {
    let token = |node: &ShiftedNode, arguments: &[&str]| {
        let arguments = [&["token"], arguments, &["--token", "root"]].concat();
        expect_exit(&node.server.client(&arguments, b""), 0)
    };
    let node = ShiftedNode::start(0, &["--token", "root"]);
    for name in ["kept", "replaced"] {
        token(&node, &["create", name, "--rights", "read", "--ttl", "3600"]);
    }

    let node = node.restart(DAY);
    token(&node, &["create", "other", "--rights", "read"]);
    token(&node, &["create", "replaced", "--rights", "write"]);

    let listed = token(&node.restart(0), &["list"]);
    let counts = ["kept", "other", "replaced"].map(|name| listed.matches(name).count());
    assert_eq!(counts, [1, 1, 1], "{listed}");
}

/// A store whose first start had a wrong clock stays ahead, so the imported times have passed there.
#[test]
fn import_is_rejected_if_its_data_would_expire_only_on_the_store_clock() {
    let source = ShiftedNode::start(0, &[]);
    source.query(&format!("SET key 1 EX {TTL}; {}; {}", expiring("h2", 2), expiring("h300", 300)));
    source.query(&format!("HSETEX huge EX {TTL} FIELDS 1 f {}", "v".repeat(3 << 20)));

    let destination = ShiftedNode::start(DAY, &[]);
    destination.query("SET written 1");
    let destination = destination.restart(0);

    for key in ["key", "h2", "h300", "huge"] {
        let export = expect_exit(&source.server.client(&["export", "--prefix", key], b""), 0);
        let output = destination.server.client(&["import", "-"], export.as_bytes());
        assert_eq!(output.status.code(), Some(2), "{key}: {output:?}");
        assert!(text(&output.stderr).contains("store clock"), "{key}: {output:?}");
    }

    let entry = get(&source.server, "kv/key/");
    let revision = destination.server.health("/storage/applied_revision");
    let restore = json!({"if_applied_revision": revision, "items": [entry]});
    let response = request(&destination.server, "POST restore/", "", &restore);
    assert!(response.contains(" 400 ") && response.contains("store clock"), "{response}");
    assert_eq!(destination.query("KEYS *"), "[written]");

    let data = destination.dir.path().join("data");
    destination.server.stop();
    expect_exit(&run(kvstore(&["check", &data.to_string_lossy()]), b""), 0);
}
