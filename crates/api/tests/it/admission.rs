//! Tests for admission control: the resources that a session holds, command groups, and requests
//! whose clients have disconnected.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use kvstore_embedded::open_memory_with_budget;
use kvstore_service::{
    Budget, Caller, CallerCache, Permission, PermissionGrant, RejectionReason, ResourceDemand,
    Service, ServiceError, ServiceLimits, TokenSpec,
};
use kvstore_storage::ManualClock;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;

use crate::support::{
    ApiTestConfig, ApiTestServer, RawHttpConnection, START, StoreMode, request, within,
};

const A: &str = "/kv-store/v1/kv/a/";
const ZERO_BYTE_DEMAND: ResourceDemand = ResourceDemand::Entries { bytes: 0 };

/// Returns a service, its root caller, and a token with the given rate limit. The service admits
/// one request at a time and has a 1 MiB memory budget.
async fn service(rate: u32) -> (Service, Arc<Caller>, String) {
    let budget = Budget::new(1 << 20);
    let store = open_memory_with_budget(budget.clone(), Arc::new(ManualClock::at(START))).unwrap();
    let service =
        Service::new(store, budget, ServiceLimits { requests_max: 1, ..ServiceLimits::default() });
    service.token_cache().set_root("own");
    let root = service.token_cache().caller(Some(b"own")).unwrap();
    let grants = vec![PermissionGrant { rights: vec![Permission::Read], prefixes: Vec::new() }];
    let token = TokenSpec {
        name: "a".into(),
        grants,
        ttl_seconds: None,
        requests_per_second: NonZeroU32::new(rate),
    };
    let (_, secret) =
        service.enter(&root, ResourceDemand::Control).unwrap().create_token(token).await.unwrap();
    (service, root, secret)
}

fn reason<T>(entered: Result<T, ServiceError>) -> Option<RejectionReason> {
    match entered {
        Ok(_) => None,
        Err(ServiceError::Rejected(rejection)) => Some(rejection.report().reason),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn session_holds_permit_and_memory_but_rejection_holds_nothing() {
    let (service, root, secret) = service(1).await;
    let limited = service.token_cache().caller(Some(secret.as_bytes())).unwrap();
    assert_eq!(
        reason(service.enter(&limited, ResourceDemand::Entries { bytes: 2 << 20 })),
        Some(RejectionReason::MemoryFull)
    );
    let session = service.enter(&root, ResourceDemand::Entries { bytes: 1_000 }).unwrap();
    let more = session.reserve(24).unwrap();
    assert_eq!(service.budget().used(), 1_024);
    assert_eq!(
        reason(service.enter(&limited, ZERO_BYTE_DEMAND)),
        Some(RejectionReason::TooManyRequests)
    );
    assert_eq!(
        reason(service.enter(&root, ResourceDemand::Control)),
        None,
        "control requests should never be shed"
    );
    let pause = session.pause();
    assert_eq!(
        reason(service.enter(&limited, ZERO_BYTE_DEMAND)),
        None,
        "earlier rejections should not have used up the rate limit"
    );
    drop(pause);
    assert_eq!(
        reason(service.enter(&root, ZERO_BYTE_DEMAND)),
        Some(RejectionReason::TooManyRequests)
    );
    drop((session, more));
    assert_eq!(
        (service.budget().used(), reason(service.enter(&root, ZERO_BYTE_DEMAND))),
        (0, None)
    );
}

#[tokio::test]
async fn command_group_is_admitted_up_to_the_rate_limit() {
    let (service, root, secret) = service(5).await;
    let limited = service.token_cache().caller(Some(secret.as_bytes())).unwrap();
    let admitted = |caller, commands| {
        service.enter_run(caller, commands, ZERO_BYTE_DEMAND).map(|(_, admitted)| admitted)
    };
    assert_eq!(admitted(&root, 1_000).unwrap(), 1_000);
    assert_eq!(admitted(&limited, 3).unwrap(), 3);
    // The rate limiter refills while the test runs.
    assert!((2..10).contains(&admitted(&limited, 1_000).unwrap()));
    assert!(
        (0..100).any(|_| reason(admitted(&limited, 1_000)) == Some(RejectionReason::RateLimited))
    );
}

#[tokio::test]
async fn revoked_token_cannot_start_a_session() {
    let (service, root, secret) = service(0).await;
    let mut cache = CallerCache::default();
    let caller = Arc::clone(cache.caller(&service, Some(secret.as_bytes())).unwrap());
    assert!(
        service.enter(&root, ResourceDemand::Control).unwrap().revoke_token("a").await.unwrap()
    );
    assert!(matches!(
        service.enter(&caller, ResourceDemand::Control),
        Err(ServiceError::TokenRevoked)
    ));
    assert!(cache.caller(&service, Some(secret.as_bytes())).is_err());
}

/// Starts a server that admits one request, and sends `sent` to it. That request blocks in the
/// store until the returned token is canceled.
async fn start_blocked_request(
    sent: &[u8],
) -> (ApiTestServer, RawHttpConnection, CancellationToken) {
    let server = ApiTestServer::with(ApiTestConfig {
        limits: ServiceLimits { requests_max: 1, ..ServiceLimits::default() },
        ..ApiTestConfig::default()
    })
    .await;
    let release = CancellationToken::new();
    server.store.set(StoreMode::Waits(release.clone()));
    let mut connection = server.connect().await;
    connection.send(sent).await;
    // Wait until the blocked request holds the only permit, so that other requests get a 503. The
    // probe has an invalid query so that, if it is admitted, it fails at once instead of blocking
    // in the store.
    until_status(&server, "/kv-store/v1/kv/?x=1", 503).await;
    (server, connection, release)
}

async fn until_status(server: &ApiTestServer, path: &str, status: u16) {
    within(async {
        while server.get(path).await.status != status {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn client_disconnect_releases_its_admission() {
    let put = request("PUT", A, &[("Content-Type", "application/json")], br#"{"value":"x"}"#);
    let pipeline = request("GET", A, &[], b"").repeat(3);
    for sent in [
        request("GET", A, &[], b""),
        put,
        request("DELETE", A, &[], b""),
        pipeline,
        request("GET", A, &[("TE", "")], b""),
    ] {
        let (server, connection, _release) = start_blocked_request(&sent).await;
        server.store.set(StoreMode::Works);
        drop(connection);
        until_status(&server, A, 404).await;
        assert_eq!(server.budget.used(), 0);
    }
}

#[tokio::test]
async fn requests_pipelined_after_a_slow_one_are_not_lost() {
    let (server, mut connection, release) =
        start_blocked_request(&request("GET", A, &[], b"")).await;
    // Send more than the server reads ahead.
    connection.send(&request("GET", A, &[], b"").repeat(300)).await;
    // Wait long enough for the server to check whether this client has disconnected. To measure
    // that time without sleeping, block a request on a second server, disconnect its client, and
    // wait until that server notices.
    let (other, abandoned, _release) = start_blocked_request(&request("GET", A, &[], b"")).await;
    other.store.set(StoreMode::Works);
    drop(abandoned);
    until_status(&other, A, 404).await;
    server.store.set(StoreMode::Works);
    release.cancel();
    for _ in 0..=300 {
        connection.response("GET").await.problem(404, "key-not-found");
    }
}

#[tokio::test]
async fn half_closed_client_still_receives_a_fast_response() {
    let server = ApiTestServer::start().await;
    let mut connection = server.connect().await;
    connection
        .send(&request("PUT", A, &[("Content-Type", "application/json")], br#"{"value":"x"}"#))
        .await;
    connection.stream.shutdown().await.unwrap();
    assert_eq!(connection.response("PUT").await.status, 201);
}
