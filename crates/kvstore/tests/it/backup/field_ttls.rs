//! Tests that restores and `kvstore undo` keep the TTLs of a hash's fields.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use serde_json::{Value, json};

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    monitoring::keys_and_clients::{cli, fields},
    server::collections::{call, get},
    support::{
        expiring_hashes::{
            FAR_MS, append, contents, contents_of, expiring, is_paged, now_ms, numbered_fields,
            store_variations,
        },
        resp_client::start,
        running::{ServerProcess, eventually, expect_exit, kvstore, run},
    },
};

const COUNTS: &str = "/copied /kept /overwritten";

/// Stores hashes with fields that expire soon, and returns a time at which they have all expired.
/// They normally outlive the next backup, but the tests also pass if they do not.
fn store_short_lived(server: &ServerProcess) -> u64 {
    let soon = now_ms() + 1_500;
    let far = vec![expiring("far", "v", FAR_MS)];
    let only_ttls =
        |count| Vec::from_iter((0..count).map(|n| expiring(&format!("t{n}"), "v", soon)));

    append(server, "s:small", &[numbered_fields(3, "v", soon), far.clone()].concat());
    append(server, "s:paged", &[numbered_fields(300, "v", soon), far].concat());
    append(server, "s:object", &numbered_fields(3, "v", soon));
    append(server, "s:shrunk", &[only_ttls(2_500), numbered_fields(3, "v", soon)].concat());
    append(server, "s:small-gone", &only_ttls(2));
    append(server, "s:paged-gone", &only_ttls(1_200));
    soon + 5
}

/// Returns whether only the lasting fields of [`store_short_lived`] are stored. A listing also shows
/// the expired fields until they are reclaimed.
fn has_only_lasting_fields(server: &ServerProcess) -> bool {
    let listing = get(server, "kv/?prefix=s:");
    let entries = listing["results"].as_array().expect("entries").iter();
    let lengths = entries.map(|it| json!([it["key"], it["value"].as_object().map(|it| it.len())]));
    Value::from_iter(lengths)
        == json!([["s:object", 1], ["s:paged", 101], ["s:shrunk", 1], ["s:small", 2]])
}

#[test]
fn restored_store_keeps_field_ttls_and_reclaims_expired_fields() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    let names = store_variations(&server, "");
    let expected = contents_of(&server, "", &names);
    store_short_lived(&server);
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    server.stop();

    for (source, name) in [(fixture.path("backup"), "first"), (fixture.location(), "second")] {
        let data_dir = fixture.path(name);
        expect_exit(&run(kvstore(&["restore", &source, "--data-dir", &data_dir]), b""), 0);

        let restored = ServerProcess::start(data_dir.as_ref(), &[]);
        assert!(contents_of(&restored, "", &names) == expected, "{source}");
        eventually("the fields are reclaimed", || has_only_lasting_fields(&restored));
    }
}

#[test]
fn undo_keeps_field_ttls_with_every_option() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    let names = store_variations(&server, "h:");
    let expected = contents_of(&server, "h:", &names);
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    let undo = format!("undo {} --prefix h:", fixture.path("backup"));

    call(&server, "DELETE kv/?prefix=h:", &Value::Null);
    for (options, prefix, counts) in [
        ("", "h:", [8, 0, 0]),
        (" --dry-run --overwrite", "h:", [8, 0, 8]),
        ("", "h:", [0, 8, 0]),
        (" --into old:", "old:", [8, 0, 0]),
    ] {
        assert_eq!(
            fields(&server, &format!("{undo}{options}"), COUNTS),
            json!(counts),
            "{options}"
        );
        assert!(contents_of(&server, prefix, &names) == expected, "{options}");
        assert!(!is_paged(&server, &format!("{prefix}small")), "{options}");
    }

    for name in &names {
        append(&server, &format!("h:{name}"), &[json!(["f1", "changed"])]);
    }
    assert_eq!(fields(&server, &format!("{undo} --overwrite"), COUNTS), json!([8, 0, 8]));
    assert!(contents_of(&server, "h:", &names) == expected);
}

#[test]
fn undo_from_an_archive_keeps_field_ttls() {
    let fixture = ArchiveFixture::new();
    let server = fixture.serve("data");
    let names = store_variations(&server, "h:");
    let expected = contents_of(&server, "h:", &names);
    wait_until_archived(&server);

    call(&server, "DELETE kv/?prefix=h:", &Value::Null);
    let deletions = crate::undo::deletions(&server);
    cli(&server, &format!("undo {} --deleted-at {deletions}", fixture.location()), 0);
    assert!(contents_of(&server, "h:", &names) == expected);
}

#[test]
fn undo_leaves_out_the_fields_that_have_expired() {
    let (source, dir) = start(&[]);
    let backup = dir.path().join("backup").display().to_string();
    let expired_at = store_short_lived(&source);
    cli(&source, &format!("backup {backup}"), 0);
    eventually("the fields expire", || now_ms() > expired_at);

    let (target, _dir) = start(&[]);
    let undo = format!("undo {backup} --prefix s: --overwrite");
    assert_eq!(fields(&target, &undo, COUNTS), json!([4, 0, 0]));
    assert!(has_only_lasting_fields(&target));
    assert_eq!(contents(&target, "s:small").0, [json!(["f0", "v"]), expiring("far", "v", FAR_MS)]);

    // A hash that has expired must not replace a newer value.
    for key in ["s:small-gone", "s:paged-gone"] {
        cli(&target, &format!("put {key} new"), 0);
    }
    assert_eq!(fields(&target, &undo, COUNTS), json!([4, 0, 4]));
    for key in ["s:small-gone", "s:paged-gone"] {
        assert_eq!(get(&target, &format!("kv/{key}/"))["value"], "new");
    }
}
