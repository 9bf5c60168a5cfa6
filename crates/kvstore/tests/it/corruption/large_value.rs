//! Tests that one corrupt large value is reported, and affects neither other keys nor old backups.

use std::{fs, path::Path};

use crate::{
    backup::create::file_names,
    support::{
        noise::noise,
        resp_client::{LISTEN, RespClient, WireReply, start},
        running::{ServerProcess, eventually, expect_exit, text},
    },
};

const KEYS: u64 = 12;

fn store_values(server: &ServerProcess, size: usize) {
    let mut wire = RespClient::connect(server);
    for number in 0..KEYS {
        wire.call(&[b"SET", format!("key{number}").as_bytes(), &noise(number, size)]);
    }
}

/// Flips one bit of the value whose seed is 0, which is normally that of `key0`.
fn damage_first_value(data: &Path) {
    let start = noise(0, 32);
    let files = fs::read_dir(data.join("db-000001")).expect("a database").flatten();
    let mut damaged = 0;
    for path in files.map(|file| file.path()).filter(|path| path.is_file()) {
        let mut bytes = fs::read(&path).expect("a file");
        if let Some(offset) = bytes.windows(32).position(|window| window == start) {
            *bytes.get_mut(offset).expect("a byte") ^= 1;
            fs::write(path, bytes).expect("a file");
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1);
}

fn assert_degraded_but_writable(server: &ServerProcess) {
    assert_eq!(server.health("/status"), "degraded");
    assert!(server.health("/storage/problem").to_string().contains("corrupt"));
    assert_eq!(RespClient::connect(server).query("SET other 1"), "+OK");
}

#[test]
fn corrupt_value_never_stops_writes_and_can_be_removed() {
    for (size, is_read_first, cure) in [
        (1_000_000, false, Some("DEL key0")),
        (70_000, true, Some("SET key0 new")),
        (70_000, false, Some("FLUSHDB")),
        // This value is part of an SST file, which cannot be repaired.
        (20_000, true, None),
    ] {
        let (server, dir) = start(&[]);
        let data = dir.path().join("data");
        store_values(&server, size);
        server.stop();
        damage_first_value(&data);
        for _ in 0..2 {
            let server = ServerProcess::start(&data, &LISTEN);
            let mut wire = RespClient::connect(&server);
            if is_read_first {
                assert!(wire.query("GET key0").starts_with('-'));
                assert_degraded_but_writable(&server);
            }
            wire.query("DEL key1 key2 key3 key4 key5 key6");
            let output = server.client(&["compact"], b"");
            assert!(
                !output.status.success() && text(&output.stderr).contains("corrupt"),
                "{output:?}"
            );
            assert_degraded_but_writable(&server);
            assert!(wire.call(&[b"GET", b"key7"]) == WireReply::Bulk(noise(7, size)));
            assert!(cure.is_none() || server.stop().contains(r#""key":"key0""#));
        }
        let Some(cure) = cure else { continue };
        let server = ServerProcess::start(&data, &LISTEN);
        RespClient::connect(&server).query("GET key0");
        RespClient::connect(&server).query(cure);
        expect_exit(&server.client(&["compact"], b""), 0);
        assert_eq!(server.health("/status"), "healthy");
        eventually("the space returns", || {
            server
                .metric("kvstore_engine_blob_files_bytes")
                .is_some_and(|bytes| bytes < 6.0 * size as f64)
        });
    }
}

#[test]
fn scheduled_backup_reports_a_corrupt_value_and_keeps_the_good_backup() {
    let (server, dir) = start(&[]);
    let (data, backups) = (dir.path().join("data"), dir.path().join("backups"));
    store_values(&server, 100_000);
    server.stop();
    fs::create_dir(&backups).unwrap();
    let schedule =
        ["--backup-dir", backups.to_str().unwrap(), "--backup-every", "1s", "--backup-keep", "1"];
    let flags = [&LISTEN[..], &schedule].concat();
    let complete = || {
        Vec::from_iter(file_names(&backups).into_iter().filter(|name| !name.ends_with(".partial")))
    };
    let server = ServerProcess::start(&data, &flags);
    server.wait_for("scheduled backup completed");
    server.stop();
    let good = complete();

    damage_first_value(&data);
    let server = ServerProcess::start(&data, &flags);
    eventually("health is degraded", || server.health("/status") == "degraded");
    assert_degraded_but_writable(&server);
    assert_eq!(complete(), good);
    RespClient::connect(&server).query("DEL key0");
    eventually("a backup succeeds again", || server.health("/status") == "healthy");
}

#[test]
fn compact_names_the_collection_of_a_corrupt_element() {
    for command in ["RPUSH owner a", "XADD owner * field", "SADD owner a"] {
        let (server, dir) = start(&[]);
        let data = dir.path().join("data");
        let value = noise(0, 200_000);
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).chain([&value[..]]).collect();
        RespClient::connect(&server).call(&words);
        server.stop();
        damage_first_value(&data);
        let server = ServerProcess::start(&data, &LISTEN);
        assert!(!server.client(&["compact"], b"").status.success(), "{command}");
        server.wait_for(r#""key":"owner""#);
    }
}

#[test]
fn automatic_relocation_finds_a_corrupt_value_without_stopping_writes() {
    let (server, dir) = start(&[]);
    let data = dir.path().join("data");
    store_values(&server, 1_000_000);
    server.stop();
    damage_first_value(&data);
    let server = ServerProcess::start(&data, &LISTEN);
    RespClient::connect(&server).query("DEL key1 key2 key3 key4 key5 key6");
    eventually("health is degraded", || server.health("/status") == "degraded");
    assert_degraded_but_writable(&server);
}
