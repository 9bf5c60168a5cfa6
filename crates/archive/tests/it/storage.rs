//! An in-memory object store that records requests, fails or stalls them as a test specifies, and
//! takes modification times from the test clock.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};
use kvstore_storage::{Clock as _, ManualClock};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt as _, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    Result, UploadPart, memory::InMemory, path::Path,
};
use parking_lot::Mutex;

/// How the object store handles a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestBehavior {
    Served,
    Rejected,
    /// The request takes effect, but the caller receives an error.
    ResponseLost,
    /// The request blocks until the policy returns a different behavior.
    Stalled,
}

type RequestPolicy = Box<dyn FnMut(&str, &str) -> RequestBehavior + Send>;

#[derive(Clone)]
pub(crate) struct MockObjectStore(Arc<MockState>);

struct MockState {
    objects: InMemory,
    clock: Arc<ManualClock>,
    modified_times: Mutex<BTreeMap<Path, u64>>,
    policy: Mutex<RequestPolicy>,
    /// The operation and path of each request.
    requests: Mutex<Vec<(&'static str, String)>>,
    /// A copy of the object store after each upload, if recording is enabled.
    states: Mutex<Option<Vec<MockObjectStore>>>,
}

impl MockObjectStore {
    pub(crate) fn new(clock: &Arc<ManualClock>) -> Self {
        Self::with_objects(InMemory::new(), BTreeMap::new(), clock)
    }

    fn with_objects(
        objects: InMemory,
        modified_times: BTreeMap<Path, u64>,
        clock: &Arc<ManualClock>,
    ) -> Self {
        let (policy, clock) = (
            Mutex::new(Box::new(|_: &str, _: &str| RequestBehavior::Served) as RequestPolicy),
            Arc::clone(clock),
        );
        Self(Arc::new(MockState {
            objects,
            clock,
            modified_times: Mutex::new(modified_times),
            policy,
            requests: Mutex::default(),
            states: Mutex::default(),
        }))
    }

    /// Sets a policy that chooses the behavior from the operation (`put`, `part`, `get`, `list` or
    /// `delete`) and the path.
    pub(crate) fn set_policy(
        &self,
        policy: impl FnMut(&str, &str) -> RequestBehavior + Send + 'static,
    ) {
        *self.0.policy.lock() = Box::new(policy);
    }

    pub(crate) fn set_behavior(&self, behavior: RequestBehavior) {
        self.set_policy(move |_, _| behavior);
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<(&'static str, String)> {
        std::mem::take(&mut self.0.requests.lock())
    }

    /// Returns the copies of the object store that were recorded after each upload since the last
    /// call. The first call enables recording.
    pub(crate) fn take_states(&self) -> Vec<Self> {
        self.0.states.lock().replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the sorted paths that contain a substring.
    pub(crate) fn paths(&self, substring: &str) -> Vec<String> {
        self.0
            .modified_times
            .lock()
            .keys()
            .map(ToString::to_string)
            .filter(|path| path.contains(substring))
            .collect()
    }

    /// Stores an object without a request, as another application would.
    pub(crate) async fn insert(&self, path: &str) {
        self.store(&path.into(), "foreign".into()).await.expect("stored");
    }

    /// Deletes an object without recording a request.
    pub(crate) async fn remove(&self, path: &str) {
        self.0.modified_times.lock().remove(&path.into());
        self.0.objects.delete(&path.into()).await.expect("deleted");
    }

    async fn request<T>(
        &self,
        operation: &'static str,
        path: &Path,
        serve: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.0.requests.lock().push((operation, path.to_string()));
        let rejection = || Error::Generic { store: "test", source: "the storage refuses".into() };
        loop {
            let behavior = (self.0.policy.lock())(operation, path.as_ref());
            match behavior {
                RequestBehavior::Served => return serve.await,
                RequestBehavior::Rejected => return Err(rejection()),
                RequestBehavior::ResponseLost => return serve.await.and(Err(rejection())),
                RequestBehavior::Stalled => kvstore_testkit::pause().await,
            }
        }
    }

    async fn store(&self, path: &Path, payload: PutPayload) -> Result<PutResult> {
        let stored = self.0.objects.put(path, payload).await?;
        let mut modified_times = self.0.modified_times.lock();
        // Keep modification times strictly increasing, even while the test clock is frozen.
        let now = self.0.clock.now().as_micros().cast_unsigned();
        let modified_at = modified_times
            .values()
            .filter(|modified_at| (now..now + 1_000_000).contains(modified_at))
            .max()
            .map_or(now, |last| last + 1);
        modified_times.insert(path.clone(), modified_at);
        if let Some(states) = &mut *self.0.states.lock() {
            states.push(Self::with_objects(
                self.0.objects.fork(),
                modified_times.clone(),
                &self.0.clock,
            ));
        }
        Ok(stored)
    }

    async fn listing(&self, prefix: Option<Path>) -> Result<Vec<ObjectMeta>> {
        let listed: Vec<_> = self.0.objects.list(prefix.as_ref()).try_collect().await?;
        let modified_times = self.0.modified_times.lock();
        let dated = |meta: ObjectMeta| {
            Some(ObjectMeta {
                last_modified: (UNIX_EPOCH
                    + Duration::from_micros(*modified_times.get(&meta.location)?))
                .into(),
                ..meta
            })
        };
        Ok(listed.into_iter().filter_map(dated).collect())
    }
}

#[async_trait]
impl ObjectStore for MockObjectStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, _: PutOptions) -> Result<PutResult> {
        self.request("put", path, self.store(path, payload)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.request("part", path, async { Ok(()) }).await?;
        Ok(Box::new(MockMultipartUpload {
            storage: self.clone(),
            path: path.clone(),
            parts: Vec::new(),
        }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.request("get", path, self.0.objects.get_opts(path, options)).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let storage = self.clone();
        let delete = move |path: Path| {
            let storage = storage.clone();
            async move {
                let remove = async {
                    storage.remove(path.as_ref()).await;
                    Ok(path.clone())
                };
                storage.request("delete", &path, remove).await
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (storage, prefix) = (self.clone(), prefix.cloned());
        let listed = async move {
            storage
                .request("list", &prefix.clone().unwrap_or_default(), storage.listing(prefix))
                .await
        };
        stream::once(listed).map_ok(|listed| stream::iter(listed).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.request("list", &Path::default(), self.0.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(Error::NotSupported { source: "the archive never copies objects".into() })
    }
}

#[derive(Debug)]
struct MockMultipartUpload {
    storage: MockObjectStore,
    path: Path,
    parts: Vec<PutPayload>,
}

#[async_trait]
impl MultipartUpload for MockMultipartUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        self.parts.push(part);
        let (storage, path) = (self.storage.clone(), self.path.clone());
        Box::pin(async move { storage.request("part", &path, async { Ok(()) }).await })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.storage.put(&self.path, self.parts.drain(..).flatten().collect()).await
    }

    async fn abort(&mut self) -> Result<()> {
        Ok(())
    }
}

impl fmt::Display for MockObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the test's storage")
    }
}

impl fmt::Debug for MockObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
