//! Tests the S3 object store against moto, through a proxy that injects failures.

use std::{collections::BTreeMap, ffi::OsString, sync::Arc};

use kvstore_objects::{AwsSettings, StorageErrorKind, error_kind, message, open};
use kvstore_testkit::{MockResponse, Moto, ProxyAction, StorageProxy};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::contract::assert_contract;

pub(crate) type EnvironmentVariables = BTreeMap<&'static str, OsString>;

pub(crate) fn open_store(location: &str, variables: &EnvironmentVariables) -> Arc<dyn ObjectStore> {
    let access =
        AwsSettings::from_variables(|name| Some(variables.get(name)?.to_str()?.to_owned()));
    open(&location.parse().unwrap(), &access).unwrap()
}

/// Returns the kind and message of an error, and asserts that the message is also the error's
/// source.
pub(crate) fn kind_and_message<T>(result: object_store::Result<T>) -> (StorageErrorKind, String) {
    let error = result.map(drop).unwrap_err();
    assert_eq!(std::error::Error::source(&error).unwrap().to_string(), message(&error));
    (error_kind(&error), message(&error))
}

fn proxied() -> (StorageProxy, Arc<dyn ObjectStore>) {
    let moto = Moto::shared().unwrap();
    let proxy = StorageProxy::start(moto.port()).unwrap();
    let store =
        open_store(&format!("s3://{}/orders", moto.new_bucket().unwrap()), &proxy.variables());
    (proxy, store)
}

#[tokio::test]
async fn bucket_store_meets_contract_and_paginates_listings() {
    let moto = Moto::shared().unwrap();
    let (bucket, proxy) = (moto.new_bucket().unwrap(), StorageProxy::start(moto.port()).unwrap());
    moto.put(&bucket, "orders-eu/top", b"of another store").unwrap();
    let store = open_store(&format!("s3://{bucket}/orders"), &proxy.variables());
    assert!(proxy.requests().is_empty() && !format!("{store:?}").contains("secret"));
    assert_contract(&*store).await;
    assert_eq!(moto.get(&bucket, "orders/top").unwrap(), b"top");
    assert!(proxy.requests().iter().any(|request| request.target.contains("continuation-token")));
}

#[tokio::test]
async fn lost_truncated_or_throttled_requests_are_retried() {
    let (proxy, store) = proxied();
    let mut faults = [
        ProxyAction::DropRequest,
        ProxyAction::Respond(MockResponse::slow_down()),
        ProxyAction::DropResponse,
        ProxyAction::TruncateResponse,
    ]
    .into_iter()
    .cycle();
    let mut failed = std::collections::BTreeSet::new();
    // Do not fail `POST` requests, because unlike S3, moto cannot complete an upload twice.
    proxy.script(move |request| {
        match request.method != "POST"
            && failed.insert((request.method.clone(), request.target.clone()))
        {
            true => faults.next().unwrap(),
            false => ProxyAction::Pass,
        }
    });
    assert_contract(&*store).await;
}

#[tokio::test]
async fn interrupted_download_resumes_where_it_stopped() {
    let (proxy, store) = proxied();
    let content: Vec<u8> = (0..100_000).map(|at| (at % 251) as u8).collect();
    store.put(&"table".into(), content.clone().into()).await.unwrap();
    proxy.script(|request| {
        if request.header("range").is_empty() {
            ProxyAction::TruncateResponse
        } else {
            ProxyAction::Pass
        }
    });
    assert!(store.get(&"table".into()).await.unwrap().bytes().await.unwrap() == content);
    assert!(proxy.requests().last().unwrap().header("range").ends_with("-99999"));
}

#[tokio::test]
async fn server_verifies_signatures_and_permissions() {
    let moto = Moto::start(1000).unwrap();
    let location = format!("s3://{}/orders", moto.new_bucket().unwrap());
    let mut variables = moto.allow_only(&["s3:PutObject", "s3:GetObject"]).unwrap();
    let store = open_store(&location, &variables);
    store.put(&"a/b".into(), "text".into()).await.unwrap();
    assert_eq!(store.get(&"a/b".into()).await.unwrap().bytes().await.unwrap(), "text");
    let (kind, text) = kind_and_message(store.delete(&"a/b".into()).await);
    assert!(
        kind == StorageErrorKind::Misconfigured
            && text.contains(&format!(
                "is not allowed to delete from {location}; it needs the permissions s3:ListBucket"
            )),
        "{text}"
    );

    variables.insert("AWS_SECRET_ACCESS_KEY", "another".into());
    let (kind, text) = kind_and_message(open_store(&location, &variables).get(&"a/b".into()).await);
    assert!(
        kind == StorageErrorKind::Misconfigured && text.ends_with("correct AWS_SECRET_ACCESS_KEY"),
        "{text}"
    );
}
