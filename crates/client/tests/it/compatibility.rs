//! Checks that APIs used by programs written for earlier versions still exist.

use std::time::Duration;

use kvstore_client::{Client, PageEntry};

#[test]
fn api_of_earlier_versions_still_exists() {
    let client = Client::with_timeout("http://127.0.0.1:8000", None, Duration::from_secs(1))
        .expect("creating a client should not connect");
    assert_eq!(client.url(), "http://127.0.0.1:8000");
    let _: fn(&PageEntry<'static>) -> &'static str = PageEntry::json;
}

#[test]
#[expect(deprecated, reason = "the former names must keep working")]
fn former_names_work_in_imports_expressions_and_patterns() {
    use kvstore_client::{
        BackupStream, BatchAnswer, Fault, PatchAnswer, Problem, PutAnswer, RestoreAnswer,
    };

    let errors = vec![Fault { pointer: None, detail: "invalid".into() }];
    let problem = Problem { errors, ..Problem::default() };
    assert!(matches!(&problem.errors[..], [Fault { pointer: None, .. }]));

    let _: fn(kvstore_client::PutResponse) -> bool = |PutAnswer { created, .. }| created;
    let _: fn(kvstore_client::PatchResponse) -> bool = |PatchAnswer { created, .. }| created;
    let _: fn(kvstore_client::BatchResponse) -> usize = |BatchAnswer { count, .. }| count;
    let _: fn(kvstore_client::RestoreResponse) -> usize = |RestoreAnswer { count, .. }| count;
    let _ = (Client::move_lead, BackupStream::next_piece);
}
