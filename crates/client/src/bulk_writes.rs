//! Sends the concurrent small writes of a bulk transfer in lists of calls.
//!
//! This works below the retry loop. A list is one attempt of each of its writes, so each write
//! keeps its own response, retries and idempotency key. If a list fails as a whole, each write gets
//! that error. The exception is a list that is refused, whose writes are sent again separately.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use reqwest::{Request, RequestBuilder, header::CONTENT_TYPE};
use tokio::sync::oneshot;

use crate::{
    Client, ClientError, WriteOutcome,
    call_list::{decode_responses, encode_call, encode_list},
    limits::CLIENT_SEPARATE_WRITES_MAX,
    response::{AcceptedStatus, BufferedResponse},
    write_queue::{ListSupport, QueuedWrite, ServerLoad, WriteQueue},
};

type Attempt = Result<BufferedResponse, ClientError>;

impl Client {
    /// Returns a client for imports and similar transfers. Its concurrent writes share requests if
    /// they have an idempotency key and a short JSON body. Each of them keeps its own result.
    /// If the server or a proxy refuses lists of calls, they are sent separately.
    #[must_use]
    pub fn for_bulk_writes(self) -> Self {
        Self { write_queue: Some(Arc::new(Mutex::new(WriteQueue::new()))), ..self }
    }

    /// Returns how many small writes a transfer should have in progress now. After
    /// [`Client::for_bulk_writes`], the number grows while the server keeps up.
    #[must_use]
    pub fn write_window(&self) -> usize {
        match &self.write_queue {
            Some(queue) => lock(queue).window(),
            None => CLIENT_SEPARATE_WRITES_MAX,
        }
    }

    /// Makes one attempt of a request, through the queue if the request can be part of a list.
    pub(crate) async fn attempt(
        &self,
        request: RequestBuilder,
        accepted: AcceptedStatus,
    ) -> Attempt {
        let Some(queue) = &self.write_queue else { return self.exchange(request, accepted).await };

        let request = request.build().map_err(|error| self.transport_error(&error))?;
        let Some(call) = encode_call(&request, self.url()) else {
            return self.exchange(self.builder_of(request), accepted).await;
        };

        let (reply, response) = oneshot::channel();
        self.enqueue(queue, QueuedWrite { request, call, reply });
        response.await.map_err(|_| ClientError::Interrupted {
            url: self.url().to_owned(),
            reason: "the task that sent the request has ended".into(),
        })?
    }

    fn enqueue(&self, queue: &Arc<Mutex<WriteQueue>>, write: QueuedWrite) {
        let needs_sender = lock(queue).push(write);
        if needs_sender {
            tokio::spawn(self.clone().run_sender(Arc::clone(queue)));
        }
    }

    async fn run_sender(self, queue: Arc<Mutex<WriteQueue>>) {
        loop {
            let Some(writes) = lock(&queue).take() else { return };

            let load = match <[QueuedWrite; 1]>::try_from(writes) {
                Ok([write]) => self.send_alone(&queue, write).await,
                Err(writes) => self.send_together(&queue, writes).await,
            };

            if load == ServerLoad::Normal && lock(&queue).start_probe() {
                let support = self.probe().await;
                lock(&queue).set_support(support);
            }
        }
    }

    async fn send_alone(&self, queue: &Mutex<WriteQueue>, write: QueuedWrite) -> ServerLoad {
        let attempt = self.exchange(self.builder_of(write.request), AcceptedStatus::Success).await;
        let load = load_after(std::slice::from_ref(&attempt));
        lock(queue).finish(1, load);

        // Sending fails only if the caller no longer waits.
        let _ = write.reply.send(attempt);
        load
    }

    async fn send_together(
        &self,
        queue: &Arc<Mutex<WriteQueue>>,
        writes: Vec<QueuedWrite>,
    ) -> ServerLoad {
        let calls: Vec<&str> = writes.iter().map(|write| write.call.as_str()).collect();
        let response = self.send_list(&calls).await;

        // For example, a proxy may limit the size of a body, or another node may have responded.
        if response.as_ref().is_ok_and(is_refusal) {
            lock(queue).set_support(ListSupport::Refused);
            lock(queue).finish(writes.len(), ServerLoad::Normal);
            for write in writes {
                self.enqueue(queue, write);
            }
            return ServerLoad::Normal;
        }

        let attempts: Vec<Attempt> = match responses_of(response, writes.len()) {
            Ok(responses) => responses.into_iter().map(Ok).collect(),
            Err(error) => writes.iter().map(|_| Err(error.clone())).collect(),
        };
        let load = load_after(&attempts);
        lock(queue).finish(writes.len(), load);

        for (write, attempt) in writes.into_iter().zip(attempts) {
            let _ = write.reply.send(attempt);
        }
        load
    }

    /// Sends an empty list. A proxy may block the route by resetting or stalling it, which would
    /// leave the outcome of real writes unknown.
    async fn probe(&self) -> ListSupport {
        match responses_of(self.send_list(&[]).await, 0) {
            Ok(_) => ListSupport::Accepted,
            Err(error) if error.is_retryable() && error.outcome() == WriteOutcome::NotApplied => {
                ListSupport::Unknown
            }
            Err(_) => ListSupport::Refused,
        }
    }

    async fn send_list(&self, calls: &[&str]) -> Attempt {
        let request = self.http.post(self.address.calls());
        let request = request.header(CONTENT_TYPE, "application/json").body(encode_list(calls));
        self.exchange(request, AcceptedStatus::Success).await
    }

    async fn exchange(&self, request: RequestBuilder, accepted: AcceptedStatus) -> Attempt {
        let response = self.send_once(request).await?;
        self.buffer_response(response, accepted).await
    }

    fn builder_of(&self, request: Request) -> RequestBuilder {
        RequestBuilder::from_parts(self.http.clone(), request)
    }
}

/// Returns whether a list was rejected for a reason that its retry would meet too.
const fn is_refusal(list: &BufferedResponse) -> bool {
    matches!(list.status, 300..500) && list.status != 429
}

fn responses_of(list: Attempt, count: usize) -> Result<Vec<BufferedResponse>, ClientError> {
    decode_responses(&list?.check_status(AcceptedStatus::Success)?, count)
}

fn load_after(attempts: &[Attempt]) -> ServerLoad {
    if attempts.iter().all(shows_normal_load) { ServerLoad::Normal } else { ServerLoad::Excessive }
}

fn shows_normal_load(attempt: &Attempt) -> bool {
    attempt.as_ref().is_ok_and(|response| !matches!(response.status, 429 | 500..))
}

/// No method of the queue leaves it half changed, so a poisoned lock is harmless.
fn lock(queue: &Mutex<WriteQueue>) -> MutexGuard<'_, WriteQueue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}
