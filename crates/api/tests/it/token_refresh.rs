//! Tests for a node's token cache when the memory budget is exhausted, the system clock is
//! corrected, or the store cannot be read.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::open_memory_with_budget;
use kvstore_service::{
    AuthenticationFailure, Budget, Permission, PermissionGrant, RejectionReason, ResourceDemand,
    Service, ServiceLimits, TokenSpec,
};
use kvstore_storage::{Clock, ManualClock};
use kvstore_types::{Consistency, Key, Projection, Timestamp};
use serde_json::json;

use crate::{
    access::{call, start, token},
    support::{START, StoreMode, within},
};

/// A clock whose monotonic time is frozen while its wall-clock time can be changed.
struct SteppedClock(ManualClock);

impl Clock for SteppedClock {
    fn now(&self) -> Timestamp {
        START
    }

    fn wall(&self) -> Timestamp {
        self.0.now()
    }
}

/// Creates two nodes that share one store.
fn nodes(budget: &Budget, clock: &Arc<SteppedClock>) -> [Service; 2] {
    let store = open_memory_with_budget(budget.clone(), Arc::new(ManualClock::at(START))).unwrap();
    [(); 2].map(|()| {
        let service = Service::new(store.clone(), budget.clone(), ServiceLimits::default())
            .with_clock(clock.clone());
        service.token_cache().set_root("own");
        service
    })
}

/// Creates a token that expires after five minutes.
async fn new_token(service: &Service, name: String) -> String {
    let grant =
        PermissionGrant { rights: vec![Permission::Read], prefixes: vec!["a".repeat(200).into()] };
    let token =
        TokenSpec { name, grants: vec![grant], ttl_seconds: Some(300), requests_per_second: None };
    let root = service.token_cache().caller(Some(b"own")).unwrap();
    service.enter(&root, ResourceDemand::Control).unwrap().create_token(token).await.unwrap().1
}

#[tokio::test]
async fn tokens_are_loaded_even_if_the_memory_budget_is_exhausted() {
    let budget = Budget::new(1 << 20);
    let [first, second] = nodes(&budget, &Arc::new(SteppedClock(ManualClock::at(START))));
    let mut secrets = Vec::new();
    for number in 0..200 {
        secrets.push(new_token(&first, format!("t{number}")).await);
    }
    let _all: Vec<_> = std::iter::from_fn(|| budget.reserve(1024)).collect();
    second.reload_tokens(Consistency::Linearizable).await;
    let key = Key::new(&"a".repeat(200)).unwrap();
    for secret in secrets {
        let caller = second.token_cache().caller(Some(secret.as_bytes())).unwrap();
        let session = second.enter(&caller, ResourceDemand::Entries { bytes: 0 }).unwrap();
        session.read_value(&key, Projection::Full, Consistency::Linearizable).await.unwrap();
    }
}

#[tokio::test]
async fn tokens_and_signed_urls_expire_after_a_clock_step() {
    let clock = Arc::new(SteppedClock(ManualClock::at(START)));
    let [service, _] = nodes(&Budget::default(), &clock);
    let secret = new_token(&service, "a".into()).await;
    let root = service.token_cache().caller(Some(b"own")).unwrap();
    let signature =
        service.enter(&root, ResourceDemand::Control).unwrap().sign("/a", 300).unwrap().unwrap();
    let rejections = || {
        [
            service.token_cache().caller(Some(secret.as_bytes())).err(),
            service.verify_signed_url(&["/a".into()], &signature).err(),
        ]
    };
    assert_eq!(rejections(), [None; 2]);
    clock.0.advance(Duration::from_secs(600));
    service.reload_tokens(Consistency::Linearizable).await;
    assert_eq!(rejections(), [Some(AuthenticationFailure::Unknown); 2]);
}

#[tokio::test]
async fn metrics_are_served_while_tokens_are_unreadable() {
    let server = start().await;
    let scraper = token(&server, json!({ "name": "m", "grants": [{ "rights": ["read"] }, { "rights": ["metrics"] }], "ttl": 60 })).await;
    let reader = token(&server, json!({ "name": "r", "rights": ["read"] })).await;
    let link =
        call(&server, &reader, "POST", "/kv-store/v1/links/", r#"{"path":"/kv-store/v1/access/"}"#)
            .await
            .json();
    server.store.set(StoreMode::Fails(RejectionReason::NoLeader.into()));
    within(async {
        while call(&server, &scraper, "GET", "/kv-store/v1/access/", "").await.status != 503 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    for (token, status) in [(&*scraper, 200), (&*reader, 503), ("unknown", 503)] {
        assert_eq!(call(&server, token, "GET", "/metrics", "").await.status, status, "{token}");
    }
    assert_eq!(
        server.get(link["url"].as_str().unwrap()).await.status,
        503,
        "a signed URL should get 503 instead of being reported as expired"
    );
    server.clock.advance(Duration::from_secs(61));
    assert_eq!(
        call(&server, &scraper, "GET", "/metrics", "").await.status,
        503,
        "an expired token should no longer be able to read metrics"
    );
}
