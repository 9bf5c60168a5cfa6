//! Tests that an export exits with 0 only if its output matches a single moment.

use std::{
    io::Read as _,
    process::{Child, Output, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    server::changes::{changes, cursor},
    support::{
        backend::TestDatabase,
        collections::{add, succeed},
        deployments::{postgres_with_changes, test_each_deployment},
        expiring_hashes::{FAR_MS, now_ms},
        noise::noise,
        resp_client::{LISTEN, RespClient, start},
        running::{ServerProcess, eventually, expect_exit, kvstore, text},
    },
};

test_each_deployment!(writes_in_the_range_fail_the_export, expiries_do_not_count);

#[test]
fn second_listing_finds_the_same_writes() {
    postgres_with_changes("off", writes_in_the_range_fail_the_export);
}

#[test]
fn second_listing_ignores_the_same_expiries() {
    postgres_with_changes("off", expiries_do_not_count);
}

/// An export that is blocked on its output. It has read the keys that start with `k:a`, but none
/// that start with `k:z`.
struct PausedExport {
    child: Child,
    output: Vec<u8>,
}

impl PausedExport {
    /// Stores more entries between those keys than the two pages that an export holds.
    fn prepare(server: &ServerProcess) {
        let value = "v".repeat(9_000);
        let line = |number| format!("{{\"key\":\"k:m{number:04}\",\"value\":\"{value}\"}}\n");
        let lines: String = (0..1_000).map(line).collect();
        expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    }

    fn start(server: &ServerProcess, options: &[&str]) -> Self {
        let mut command = kvstore(&[&["export", "--url", &server.url], options].concat());
        let piped = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = piped.spawn().expect("a process");

        let mut output = vec![0];
        child.stdout.as_mut().expect("a pipe").read_exact(&mut output).expect("some output");
        Self { child, output }
    }

    fn finish(self) -> Output {
        let mut result = self.child.wait_with_output().expect("an exit code");
        result.stdout.splice(..0, self.output);
        result
    }
}

#[track_caller]
fn assert_changed(output: &Output, key: &str, case: &str) {
    let message = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{case}: {message}");
    for part in [&format!("\"{key}\" changed"), "kvstore backup", "pg_dump", "--allow-changes"] {
        assert!(message.contains(part), "{case}: {message}");
    }
}

fn writes_in_the_range_fail_the_export(server: &ServerProcess, writer: &ServerProcess) {
    PausedExport::prepare(writer);
    let mut wire = RespClient::connect(writer);
    let with_ttls = format!("HSET k:a f 1 g 2; HPEXPIREAT k:a {FAR_MS} FIELDS 1 f");
    let paged_with_ttls = format!("{}; {with_ttls}", add("hash", "k:a", 0..300));

    // Each case has the commands before and during the export, and the key that is reported.
    for (before, during, key) in [
        ("SET k:z 1", "RENAME k:z k:a", "k:a"),
        ("SET k:a 1 EX 9999", "RENAME k:a k:z", "k:a"),
        ("RPUSH k:z job next; RPUSH k:a old", "LMOVE k:z k:a LEFT RIGHT", "k:a"),
        ("MSET k:a 100 k:z 0", "MSET k:a 0 k:z 100", "k:a"),
        ("HSET k:a f 1 g 2", "HSET k:a f 2 g 1", "k:a"),
        ("HSET k:a f 1", "EXPIRE k:a 9999", "k:a"),
        (&add("list", "k:a", 0..300), "RENAME k:a k:b", "k:b"),
        (&add("hash", "k:a", 0..300), "HSET k:a f 1", "k:a"),
        (&with_ttls, "HDEL k:a f", "k:a"),
        (&with_ttls, "HPERSIST k:a FIELDS 1 f", "k:a"),
        (&with_ttls, "DEL k:a", "k:a"),
        (&paged_with_ttls, "RENAME k:a k:b", "k:b"),
    ] {
        succeed(&mut wire, &format!("DEL k:a k:b k:z; {before}"));
        let export = PausedExport::start(server, &["--prefix", "k:"]);
        succeed(&mut wire, during);

        let output = export.finish();
        assert_changed(&output, key, during);
        assert!(text(&output.stdout).contains("k:m0999"), "{during}");
    }
}

fn expiries_do_not_count(server: &ServerProcess, writer: &ServerProcess) {
    PausedExport::prepare(writer);
    let mut wire = RespClient::connect(writer);
    let mut hashes = Vec::new();
    for place in ["k:a", "k:z"] {
        for (name, fields) in [("only", 0), ("small", 2), ("paged", 300)] {
            let key = format!("{place}-{name}");
            succeed(&mut wire, &format!("HSET {key} soon 1; HSET {key}-later soon 1 later 2"));
            succeed(&mut wire, &format!("HPEXPIREAT {key}-later {FAR_MS} FIELDS 1 later"));
            for key in [key.clone(), format!("{key}-later")] {
                if fields > 0 {
                    succeed(&mut wire, &add("hash", &key, 0..fields));
                }
                hashes.push(key);
            }
        }
        succeed(
            &mut wire,
            &format!("SET {place} 1; {}", add("list", &format!("{place}-list"), 0..300)),
        );
    }

    let deadline = now_ms() + 2_000;
    let mut expiries = Vec::new();
    expiries.extend(hashes.iter().map(|key| format!("HPEXPIREAT {key} {deadline} FIELDS 1 soon")));
    expiries.extend(["k:a", "k:z", "k:a-list"].map(|key| format!("PEXPIREAT {key} {deadline}")));
    succeed(&mut wire, &expiries.join("; "));

    let exports = [&[][..], &["--with-metadata"], &["--format", "resp"]]
        .map(|options| PausedExport::start(server, options));
    // `SCAN` lists a hash until the server has deleted its last field.
    eventually("the fields are deleted", || {
        wire.query("SCAN 0 MATCH k:?-only COUNT 5000").matches("only").count() == 0
    });

    for export in exports {
        expect_exit(&export.finish(), 0);
    }
}

/// The deletion of these fields follows the listing, which no longer shows that they had a TTL.
#[test]
fn fields_that_expire_just_before_the_listing_do_not_count() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for round in 0..5 {
        let commands = (0..100).map(|number| {
            let key = format!("{round}:{number}");
            let kept = if number % 2 == 0 { " kept 1" } else { "" };
            format!("HSET {key} soon 1{kept}; HPEXPIRE {key} {} FIELDS 1 soon", 1 + number % 40)
        });
        succeed(&mut wire, &commands.collect::<Vec<_>>().join("; "));
        expect_exit(&server.client(&["export"], b""), 0);
    }
}

#[test]
fn writes_that_the_output_has_or_does_not_cover_do_not_count() {
    let (server, _dir) = start(&[]);
    PausedExport::prepare(&server);
    let mut wire = RespClient::connect(&server);

    for (options, during) in [
        (&["--prefix", "k:"][..], "MSET j 1 l 1"),
        (&["--start", "k:b", "--end", "k:y"], "MSET k:a 1 k:z 1"),
        (&["--start", "k:b"], "DEL k:a"),
        (&[], "PUBLISH news hello; SET k:z 2; SET k:a 1; DEL k:a"),
        (&["--allow-changes"], "RENAME k:z k:a"),
    ] {
        let export = PausedExport::start(&server, options);
        succeed(&mut wire, during);
        expect_exit(&export.finish(), 0);
    }
}

#[test]
fn discarded_changes_are_replaced_by_a_second_listing() {
    let database = TestDatabase::create();
    let server = database.start_node(&[&LISTEN[..], &["--changes-kept-mb", "1"]].concat());
    PausedExport::prepare(&server);
    let mut wire = RespClient::connect(&server);

    for (during, is_in_range) in [("SET j 1", false), ("SET k:a 1", true)] {
        let export = PausedExport::start(&server, &["--prefix", "k:"]);
        let position = cursor(&changes(&server, ""));
        let pid = Pid::from_child(&export.child);
        kill_process(pid, Signal::STOP).expect("a stopped process");

        succeed(&mut wire, during);
        for _ in 0..5 {
            wire.call(&[b"SET", b"ballast", &noise(1, 1 << 20)]);
        }
        let request = format!("/kv-store/v1/changes/?prefix=k&cursor={position}");
        eventually("the changes are discarded", || server.http_get(&request).contains(" 410 "));
        kill_process(pid, Signal::CONT).expect("a running process");

        let output = export.finish();
        if is_in_range {
            assert_changed(&output, "k:a", during);
        } else {
            expect_exit(&output, 0);
        }
    }
}

#[test]
fn data_that_the_format_cannot_hold_fails_the_export() {
    let (server, dir) = start(&[]);
    let long_name = format!("long{}", "n".repeat(300));
    succeed(&mut RespClient::connect(&server), &format!("SET {long_name} 1; SET plain 1"));
    expect_exit(&server.client(&["import", "-"], br#"{"key":"empty","value":{}}"#), 0);

    for (format, loss) in [("resp", "an empty JSON object"), ("csv", "a long Redis name")] {
        let file = dir.path().join(format);
        let path = file.to_str().expect("UTF-8");
        let output = server.client(&["export", path, "--format", format, "--allow-changes"], b"");

        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(loss), "{output:?}");
        assert!(text(&std::fs::read(file).expect("a file")).contains("plain"));
    }
}
