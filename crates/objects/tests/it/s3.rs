//! A bucket as a place: against moto, over a link that fails.

use std::{collections::BTreeMap, ffi::OsString, sync::Arc};

use kvstore_objects::{Access, Fault, fault, message, open};
use kvstore_testkit::{Answer, Moto, StorageProxy, Treatment};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::contract::holds;

pub(crate) type Variables = BTreeMap<&'static str, OsString>;

pub(crate) fn opened(place: &str, variables: &Variables) -> Arc<dyn ObjectStore> {
    let access = Access::from_variables(|name| Some(variables.get(name)?.to_str()?.to_owned()));
    open(&place.parse().unwrap(), &access).unwrap()
}

/// The kind and the sentence of an error, which is also its source.
pub(crate) fn explained<T>(result: object_store::Result<T>) -> (Fault, String) {
    let error = result.map(drop).unwrap_err();
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), message(&error));
    (fault(&error), message(&error))
}

fn proxied() -> (StorageProxy, Arc<dyn ObjectStore>) {
    let moto = Moto::shared().unwrap();
    let proxy = StorageProxy::start(moto.port()).unwrap();
    let store = opened(&format!("s3://{}/orders", moto.new_bucket().unwrap()), &proxy.variables());
    (proxy, store)
}

#[tokio::test]
async fn a_path_in_a_bucket_holds_objects_and_is_listed_in_pages() {
    let moto = Moto::shared().unwrap();
    let (bucket, proxy) = (moto.new_bucket().unwrap(), StorageProxy::start(moto.port()).unwrap());
    moto.put(&bucket, "orders-eu/top", b"of another store").unwrap();
    let store = opened(&format!("s3://{bucket}/orders"), &proxy.variables());
    assert!(proxy.requests().is_empty() && !format!("{store:?}").contains("secret"));
    holds(&*store).await;
    assert_eq!(moto.get(&bucket, "orders/top").unwrap(), b"top");
    assert!(proxy.requests().iter().any(|request| request.target.contains("continuation-token")));
}

#[tokio::test]
async fn requests_that_are_lost_cut_or_refused_are_sent_again() {
    let (proxy, store) = proxied();
    let mut faults = [
        Treatment::LoseRequest,
        Treatment::Answer(Answer::slow_down()),
        Treatment::LoseAnswer,
        Treatment::CutAnswer,
    ]
    .into_iter()
    .cycle();
    let mut failed = std::collections::BTreeSet::new();
    // moto does not complete an upload twice, as S3 does.
    proxy.script(move |request| {
        match request.method != "POST"
            && failed.insert((request.method.clone(), request.target.clone()))
        {
            true => faults.next().unwrap(),
            false => Treatment::Pass,
        }
    });
    holds(&*store).await;
}

#[tokio::test]
async fn a_download_that_breaks_goes_on_where_it_was() {
    let (proxy, store) = proxied();
    let content: Vec<u8> = (0..100_000).map(|at| (at % 251) as u8).collect();
    store.put(&"table".into(), content.clone().into()).await.unwrap();
    proxy.script(|request| {
        if request.header("range").is_empty() { Treatment::CutAnswer } else { Treatment::Pass }
    });
    assert!(store.get(&"table".into()).await.unwrap().bytes().await.unwrap() == content);
    assert!(proxy.requests().last().unwrap().header("range").ends_with("-99999"));
}

#[tokio::test]
async fn signatures_and_rights_pass_the_check_of_a_server() {
    let moto = Moto::start(1000).unwrap();
    let place = format!("s3://{}/orders", moto.new_bucket().unwrap());
    let mut variables = moto.admit_only(&["s3:PutObject", "s3:GetObject"]).unwrap();
    let store = opened(&place, &variables);
    store.put(&"a/b".into(), "text".into()).await.unwrap();
    assert_eq!(store.get(&"a/b".into()).await.unwrap().bytes().await.unwrap(), "text");
    let (kind, text) = explained(store.delete(&"a/b".into()).await);
    assert!(
        kind == Fault::Wrong
            && text.contains(&format!("may not delete in {place}; it needs s3:ListBucket")),
        "{text}"
    );

    variables.insert("AWS_SECRET_ACCESS_KEY", "another".into());
    let (kind, text) = explained(opened(&place, &variables).get(&"a/b".into()).await);
    assert!(kind == Fault::Wrong && text.ends_with("correct AWS_SECRET_ACCESS_KEY"), "{text}");
}
