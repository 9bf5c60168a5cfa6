//! Tests the analysis with fixed traces, covering correct ones and each violation that it must
//! detect.

use super::analyze::analyze;

const WRITE: &str = r#"10 1.000001 write(9</d/wal/000004.log>, "\1\0key-a-\0", 11) = 11"#;
const SYNC: &str = r"10 1.000002 fdatasync(9</d/wal/000004.log>) = 0";
const RESPONSE: &str = r#"11 1.000003 sendto(12<TCP:[127.0.0.1:80->127.0.0.1:99]>, "HTTP/1.1 201 Created\r\nKV-Key: key-a-\r\n\r\n{}", 40, MSG_NOSIGNAL, NULL, 0) = 40"#;

fn covered_and_violations(lines: &[&str]) -> (usize, usize) {
    let analysis = analyze(&lines.join("\n"));
    (analysis.covered, analysis.violations.len())
}

#[test]
fn response_after_sync_is_accepted() {
    assert_eq!(covered_and_violations(&[WRITE, SYNC, RESPONSE]), (1, 0));
}

#[test]
fn response_before_or_without_sync_is_detected() {
    assert_eq!(covered_and_violations(&[WRITE, RESPONSE, SYNC]), (0, 1));
    assert_eq!(covered_and_violations(&[WRITE, RESPONSE]), (0, 1));
    assert_eq!(covered_and_violations(&[SYNC, WRITE, RESPONSE]), (0, 1));
    assert_eq!(covered_and_violations(&[RESPONSE]), (0, 1));
}

#[test]
fn failed_sync_or_sync_of_other_file_does_not_count() {
    assert_eq!(
        covered_and_violations(&[WRITE, "10 1.0 fdatasync(8</d/wal/000009.sst>) = 0", RESPONSE]),
        (0, 1)
    );
    assert_eq!(
        covered_and_violations(&[WRITE, "10 1.0 fdatasync(8</d/wal/000003.log>) = 0", RESPONSE]),
        (0, 1)
    );
    assert_eq!(
        covered_and_violations(&[
            WRITE,
            "10 1.0 fdatasync(9</d/wal/000004.log>) = -1 EIO (Input/output error)",
            RESPONSE
        ]),
        (0, 1)
    );
}

#[test]
fn early_or_unfinished_sync_does_not_count() {
    let begins = "13 1.0 fdatasync(9</d/wal/000004.log> <unfinished ...>";
    let ends = "13 1.1 <... fdatasync resumed>) = 0";
    assert_eq!(covered_and_violations(&[begins, WRITE, ends, RESPONSE]), (0, 1));
    assert_eq!(covered_and_violations(&[WRITE, begins, RESPONSE, ends]), (0, 1));
    assert_eq!(covered_and_violations(&[WRITE, begins, ends, RESPONSE]), (1, 0));
}

#[test]
fn second_write_of_same_key_needs_another_sync() {
    assert_eq!(covered_and_violations(&[WRITE, SYNC, RESPONSE, WRITE, RESPONSE]), (1, 1));
}

#[test]
fn errors_and_reads_are_not_acknowledgments() {
    let rejected = RESPONSE.replace("201 Created", "412 Precondition Failed");
    assert_eq!(covered_and_violations(&[WRITE, &rejected]), (0, 0));
    let read = RESPONSE.replace("KV-Key: key-a-", "ETag: 1");
    assert_eq!(covered_and_violations(&[WRITE, &read]), (0, 0));
}

#[test]
fn batch_requires_all_previous_writes_to_be_synced() {
    let response = RESPONSE
        .replace("KV-Key: key-a-", "ETag: 1")
        .replace("{}", r#"{\"count\":2,\"revision\":7}"#);
    assert_eq!(covered_and_violations(&[WRITE, SYNC, &response]), (1, 0));
    assert_eq!(covered_and_violations(&[WRITE, &response, SYNC]), (0, 1));
    assert_eq!(covered_and_violations(&[WRITE, SYNC, WRITE, &response]), (0, 1));
}
