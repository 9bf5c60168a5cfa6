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

#[test]
#[expect(deprecated, reason = "the former names must keep working")]
fn former_names_of_the_data_model_work() {
    use kvstore_types::{
        MemberForm, Outcome, Text, Unfit, UnfitItem, WireEntry, WireMember,
        backup::{Summing, Sums},
        json_fault,
    };

    let Text(text) = Text("a".into());
    let error = serde_json::from_str::<WireEntry<'_>>(&text).map(drop).expect_err("invalid JSON");
    assert_eq!(json_fault(&error), "expected value");
    let entry: WireEntry<'_> = serde_json::from_str(r#"{"key":"a"}"#).expect("an entry");
    let [WireMember { name, .. }, ..] = WireEntry::MEMBERS;
    assert_eq!(entry.members().map(|(name, _)| name).collect::<Vec<_>>(), [name]);
    assert!(matches!(Outcome::Unfit(Vec::<UnfitItem>::new()), Outcome::PatchFailed(_)));
    let _ = (Summing::default(), Sums::default(), None::<(MemberForm, Unfit)>);
}
