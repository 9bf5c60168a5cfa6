//! The test harness: a server for each test, and a client that sends exactly the bytes that it is
//! given.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use kvstore_api::{ApiOptions, HttpApp, ServeOptions, serve};
use kvstore_embedded::open_memory_with_budget;
use kvstore_service::{
    Budget, ReservedRead, Service, ServiceLimits, Store, StoreError, StoreStatus,
};
use kvstore_storage::{
    BusyKeys, ChangeFeed, ClusterNode, KeyTurn, LastWrites, Maintenance, ManualClock,
    NO_LAST_WRITES, NodePresence, Shards, SkippedTime, SnapshotKind, SpaceClass, StoreSnapshot,
    TimeLimits,
};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, WriteBatch,
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

/// The timeout for each step of a test.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// 2026-11-22T21:00:00Z.
pub(crate) const START: Timestamp = Timestamp::from_micros(1_795_381_200_000_000);
/// The revision of the first write at that time.
pub(crate) const FIRST_REVISION: u64 = START.as_micros().cast_unsigned();

/// The configuration of a test server.
pub(crate) struct ApiTestConfig {
    /// The root token.
    pub(crate) token: Option<&'static str>,
    pub(crate) api: ApiOptions,
    pub(crate) serve: ServeOptions,
    pub(crate) limits: ServiceLimits,
    pub(crate) budget: u64,
}

impl Default for ApiTestConfig {
    fn default() -> Self {
        Self {
            token: None,
            api: ApiOptions::default(),
            serve: ServeOptions::default(),
            limits: ServiceLimits::default(),
            budget: 256 << 20,
        }
    }
}

/// A running test server.
pub(crate) struct ApiTestServer {
    pub(crate) address: SocketAddr,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) store: Arc<FaultyStore>,
    pub(crate) budget: Budget,
    shutdown: CancellationToken,
    task: Option<JoinHandle<std::io::Result<usize>>>,
    /// The task that periodically reloads the tokens.
    token_refresher: JoinHandle<()>,
}

impl ApiTestServer {
    pub(crate) async fn start() -> Self {
        Self::with(ApiTestConfig::default()).await
    }

    pub(crate) async fn with(setup: ApiTestConfig) -> Self {
        let clock = Arc::new(ManualClock::at(START));
        let budget = Budget::new(setup.budget);
        let inner = open_memory_with_budget(budget.clone(), clock.clone()).unwrap();
        let store = Arc::new(FaultyStore { inner, mode: Mutex::new(StoreMode::Works) });
        let service = Service::new(
            store.clone(),
            budget.clone(),
            ServiceLimits { time: TimeLimits::LONG, ..setup.limits },
        )
        .with_clock(clock.clone());
        if let Some(token) = setup.token {
            service.token_cache().set_root(token);
        }
        service.reload_tokens(Consistency::Linearizable).await;
        let token_refresher =
            tokio::spawn(service.clone().run_token_reloader(CancellationToken::new()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let app = HttpApp::new(service, setup.api);
        let task = tokio::spawn(serve(listener, app, setup.serve, shutdown.clone()));
        Self { address, clock, store, budget, shutdown, task: Some(task), token_refresher }
    }

    /// Starts the shutdown without waiting for it.
    pub(crate) fn stop(&self) {
        self.shutdown.cancel();
    }

    /// Waits for the server to exit and returns the number of connections that it closed forcibly.
    pub(crate) async fn wait_for_exit(mut self) -> usize {
        within(self.task.take().unwrap()).await.unwrap().unwrap()
    }

    pub(crate) async fn connect(&self) -> RawHttpConnection {
        RawHttpConnection {
            stream: within(TcpStream::connect(self.address)).await.unwrap(),
            buffer: Vec::new(),
        }
    }

    /// Sends one request on a new connection.
    pub(crate) async fn call(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> TestResponse {
        let mut connection = self.connect().await;
        connection.send(&request(method, path, headers, body)).await;
        connection.response(method).await
    }

    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        self.call("GET", path, &[], b"").await
    }

    pub(crate) async fn put(&self, path: &str, value: &str) -> TestResponse {
        self.call("PUT", path, &[("Content-Type", "text/plain")], value.as_bytes()).await
    }

    pub(crate) async fn put_json(&self, path: &str, body: &str) -> TestResponse {
        self.call("PUT", path, &[("Content-Type", "application/json")], body.as_bytes()).await
    }

    pub(crate) async fn post_json(&self, path: &str, body: &str) -> TestResponse {
        self.call("POST", path, &[("Content-Type", "application/json")], body.as_bytes()).await
    }

    /// Sends raw bytes on a new connection and reads one response.
    pub(crate) async fn raw(&self, bytes: &[u8]) -> TestResponse {
        let mut connection = self.connect().await;
        connection.send(bytes).await;
        connection.response("GET").await
    }

    /// Lists all entries, so that a test can check that nothing changed.
    pub(crate) async fn list_all(&self) -> Value {
        let response = self.get("/kv-store/v1/kv/").await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }
}

impl Drop for ApiTestServer {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.token_refresher.abort();
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

/// Awaits `future` and panics if it exceeds `DEADLINE`.
pub(crate) async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future)
        .await
        .expect("the step should finish before the deadline")
}

/// Serializes an HTTP request.
pub(crate) fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut header_text = format!("{method} {path} HTTP/1.1\r\n");
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
        header_text.push_str("Host: localhost\r\n");
    }
    for (name, value) in headers {
        header_text.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() || matches!(method, "PUT" | "POST" | "PATCH") {
        header_text.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    header_text.push_str("\r\n");
    [header_text.as_bytes(), body].concat()
}

/// A raw HTTP client connection.
pub(crate) struct RawHttpConnection {
    pub(crate) stream: TcpStream,
    pub(crate) buffer: Vec<u8>,
}

impl RawHttpConnection {
    /// Sends `bytes` and ignores errors, because the server may respond and close the connection
    /// before it has read everything.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let _ = within(self.stream.write_all(bytes)).await;
    }

    /// Reads more data into the buffer. Returns `false` if the connection is closed.
    async fn fill(&mut self) -> bool {
        let mut chunk = vec![0; 64 << 10];
        match within(self.stream.read(&mut chunk)).await {
            Ok(0) | Err(_) => false,
            Ok(length) => {
                self.buffer.extend_from_slice(&chunk[..length]);
                true
            }
        }
    }

    pub(crate) async fn line(&mut self) -> String {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\r\n") {
                let line = String::from_utf8(self.buffer.drain(..end + 2).collect()).unwrap();
                return line.trim_end().to_owned();
            }
            assert!(
                self.fill().await,
                "the response ended early: {:?}",
                String::from_utf8_lossy(&self.buffer)
            );
        }
    }

    async fn bytes(&mut self, count: usize) -> Vec<u8> {
        while self.buffer.len() < count {
            assert!(
                self.fill().await,
                "the body ended after {} of {count} bytes",
                self.buffer.len()
            );
        }
        self.buffer.drain(..count).collect()
    }

    /// Reads the response to a request that used `method`.
    pub(crate) async fn response(&mut self, method: &str) -> TestResponse {
        let mut line = self.line().await;
        while line.starts_with("HTTP/1.1 100") {
            assert_eq!(self.line().await, "");
            line = self.line().await;
        }
        let status = line.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = Vec::new();
        loop {
            let line = self.line().await;
            let Some((name, value)) = line.split_once(':') else { break };
            headers.push((name.to_lowercase(), value.trim().to_owned()));
        }
        let mut response = TestResponse { status, headers, body: Vec::new() };
        if method == "HEAD" || status == 204 || status == 304 {
            return response;
        }
        if response.header("transfer-encoding") == Some("chunked") {
            loop {
                let size = usize::from_str_radix(&self.line().await, 16).unwrap();
                let chunk = self.bytes(size).await;
                response.body.extend_from_slice(&chunk);
                assert_eq!(self.line().await, "");
                if size == 0 {
                    return response;
                }
            }
        }
        let length = response
            .header("content-length")
            .expect("the response should have a Content-Length")
            .parse()
            .unwrap();
        response.body = self.bytes(length).await;
        response
    }

    /// Waits until the server closes the connection and returns any remaining data.
    pub(crate) async fn closed(&mut self) -> Vec<u8> {
        while self.fill().await {}
        std::mem::take(&mut self.buffer)
    }
}

/// A parsed HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl TestResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error} in {}", self.text()))
    }

    /// Asserts that the response is a complete problem document with the given status and type, and
    /// returns the document.
    #[track_caller]
    pub(crate) fn problem(&self, status: u16, slug: &str) -> Value {
        assert_eq!(self.status, status, "status of {}", self.text());
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        let problem = self.json();
        assert_eq!(problem["status"], status, "{problem}");
        assert_eq!(problem["type"], format!("urn:kvstore:problem:{slug}"), "{problem}");
        for field in ["title", "detail", "request_id"] {
            assert!(
                problem[field].as_str().is_some_and(|text| !text.is_empty()),
                "{field} in {problem}"
            );
        }
        problem
    }

    /// Returns the JSON pointers of a problem's validation errors.
    pub(crate) fn pointers(&self) -> Vec<String> {
        let problem = self.json();
        let errors = problem["errors"].as_array().cloned().unwrap_or_default();
        errors.iter().map(|error| error["pointer"].as_str().unwrap().to_owned()).collect()
    }
}

/// The behavior of a `FaultyStore`.
#[derive(Clone)]
pub(crate) enum StoreMode {
    Works,
    /// Every call fails with this error.
    Fails(StoreError),
    /// Every call panics.
    Panics,
    /// Every call blocks until the token is canceled.
    Waits(CancellationToken),
}

/// A store wrapper that injects failures and delays.
pub(crate) struct FaultyStore {
    inner: Arc<dyn Store>,
    mode: Mutex<StoreMode>,
}

impl FaultyStore {
    pub(crate) fn set(&self, mode: StoreMode) {
        *self.mode.lock().unwrap() = mode;
    }

    async fn inject_fault(&self) -> Result<(), StoreError> {
        // Clone the mode and release the lock, because a panic would otherwise poison it.
        let mode = self.mode.lock().unwrap().clone();
        let wait = match mode {
            StoreMode::Works => None,
            StoreMode::Fails(error) => return Err(error),
            StoreMode::Panics => panic!("a panic with a secret"),
            StoreMode::Waits(token) => Some(token),
        };
        if let Some(token) = wait {
            token.cancelled().await;
        }
        Ok(())
    }
}

#[async_trait]
impl Store for FaultyStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        self.inject_fault().await?;
        self.inner.read(key, projection, consistency).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.inject_fault().await?;
        self.inner.read_many(keys, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.inject_fault().await?;
        self.inner.read_range(scan, consistency).await
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        self.inject_fault().await?;
        self.inner.write(batch).await
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        self.inner.maintenance()
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.inject_fault().await?;
        self.inner.restore(batch).await
    }

    fn applied_revision(&self) -> Revision {
        self.inner.applied_revision()
    }

    fn capabilities(&self) -> kvstore_storage::StoreCapabilities {
        self.inner.capabilities()
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        if let StoreMode::Fails(error) = &*self.mode.lock().unwrap() {
            return Err(error.clone());
        }
        self.inner.probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.inner.shutdown().await
    }

    async fn failed(&self) -> String {
        self.inner.failed().await
    }

    fn time(&self) -> Option<Timestamp> {
        None
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        Ok(None)
    }

    async fn take_turn(&self, _: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        None
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, 0, Consistency::Linearizable).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.read_range(scan, Consistency::Linearizable).await
    }

    async fn read_last_writes(&self, _: &[Key]) -> Result<LastWrites, StoreError> {
        Err(NO_LAST_WRITES)
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        None
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        Ok(self.applied_revision())
    }

    async fn reject_waiting_writes(&self) {}

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        None
    }

    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }
}
