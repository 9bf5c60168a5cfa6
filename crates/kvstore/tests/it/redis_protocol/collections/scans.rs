//! Tests that a scan ends and returns every member that was present throughout.

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::{add, element, items, scan, succeed},
    resp_client::{LISTEN, RespClient, SMALL_PAGES, start},
};

test_each_backend!(scan_ends_although_each_member_is_moved, equal_scores_are_scanned_in_few_pages);

fn assert_each_once(mut found: Vec<String>, length: usize) {
    found.sort();
    assert!(found.iter().cloned().eq((0..length).map(element)), "{} members", found.len());
}

fn scan_ends_although_each_member_is_moved(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    for (kind, change) in [
        ("zset", "ZINCRBY zset 1000 M"),
        ("set", "SREM set M; SADD set M"),
        ("hash", "HDEL hash M; HSET hash M v"),
    ] {
        succeed(&mut wire, &add(kind, kind, 0..450));
        let mut found = Vec::new();
        scan(&mut wire, kind, kind, |wire, page| {
            let changes =
                page.iter().map(|(member, _)| change.replace(" M", &format!(" {member}")));
            succeed(wire, &changes.collect::<Vec<_>>().join("; "));
            found.extend(page.into_iter().map(|(member, _)| member));
        });
        assert_each_once(found, 450);
    }
}

/// Each page searches all members with the score, so pages of 100 would take quadratic time.
fn equal_scores_are_scanned_in_few_pages(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &SMALL_PAGES].concat());
    let (mut wire, mut found, mut pages) = (RespClient::connect(&server), Vec::new(), 0);
    let members: Vec<_> = (0..1_000).map(element).collect();
    succeed(&mut wire, &format!("ZADD z 0 {}", members.join(" 0 ")));
    scan(&mut wire, "zset", "z", |_, page| {
        found.extend(page.into_iter().map(|(member, _)| member));
        pages += 1;
    });
    assert_each_once(found, 1_000);
    assert!(pages <= 3, "{pages} pages");
}

#[test]
fn scan_in_a_script_sees_its_writes_and_splits_large_members() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &add("set", "s", 0..500));
    let count = "redis.call('SPOP', 's', 200) \
        for i = 1, 150 do redis.call('SADD', 's', i .. ('x'):rep(60000)) end \
        local cursor, n = '0', 0 repeat local page = redis.call('SSCAN', 's', cursor, 'COUNT', 400) \
        assert(#page[2] < 400) cursor, n = page[1], n + #page[2] until cursor == '0' return n";
    assert_eq!(wire.eval(count), ":450");
}

#[test]
fn other_clients_do_not_invalidate_a_cursor() {
    let (server, _dir) = start(&[]);
    let [mut wire, mut other] = [(); 2].map(|()| RespClient::connect(&server));
    succeed(&mut wire, &add("zset", "z", 0..150));
    let cursor = items(wire.call(&[b"ZSCAN", b"z", b"0"])).remove(0);
    for _ in 0..9 {
        succeed(&mut other, &["ZSCAN z 0 MATCH none"; 500].join("; "));
    }
    assert_eq!(wire.query(&format!("ZSCAN z {cursor}")).matches("element").count(), 50);
}
