//! Tests that an import which exits with 0 has stored exactly what its source contains.

use super::{
    migration::import,
    port,
    wire::{RespClient, start},
};

#[test]
fn database_that_info_does_not_list_yet_is_imported() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    // With this many keys, INFO reuses its previous count for a while.
    let lines: String = (0..20_000).map(|n| format!("{{\"key\":\"{n}\",\"value\":1}}\n")).collect();
    import(&source, &["-"], lines.as_bytes(), 0);
    RespClient::connect(&source).query("INFO; SELECT 2; RPUSH jobs a");
    let url = format!("redis://127.0.0.1:{}", port(&source));
    import(&target, &["--from-redis", &url, "--match", "jobs"], b"", 0);
    assert_eq!(RespClient::connect(&target).query("SELECT 2; LPOP jobs"), "+OK; a");
}

#[test]
fn db_parameter_selects_one_database() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    RespClient::connect(&source).query("SET a 0; SELECT 1; SET a 1");
    let url = |end| format!("redis://127.0.0.1:{}{end}", port(&source));
    for end in ["?db=1", "/?socket_timeout=5&db=1", "/1?db=1"] {
        assert_eq!(import(&target, &["--from-redis", &url(end)], b"", 0).0, "1 entry stored\n");
    }
    for end in ["/0?db=1", "?db=1&db=2", "?db=", "?db=-1", "?db=one"] {
        let (_, stderr) = import(&target, &["--from-redis", &url(end)], b"", 2);
        assert!(stderr.contains("must name one database"), "{end}: {stderr}");
    }
    assert_eq!(RespClient::connect(&target).query("GET a; SELECT 1; GET a"), "nil; +OK; 1");
}
