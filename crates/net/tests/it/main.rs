//! Tests the listener with a simple protocol that echoes each line.

#![expect(clippy::unwrap_used, reason = "tests and their helpers may panic")]

mod tls;

use std::{future::Future, net::SocketAddr, sync::Arc, time::Duration};

use kvstore_net::{
    AllowedRequests, ClientStream, ConnectionCloser, ConnectionLimit, ConnectionPermit, GuardedIo,
    ListenerOptions, ListenerProtocol, ListenerTls, RequestTracker, SendTimeouts, listen,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

/// The timeout for each step of a test.
const DEADLINE: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3_600);

/// An echo protocol with two special lines. `wait` gets its response when the server shuts down,
/// and `hang` never gets one.
struct EchoProtocol {
    started: Arc<Semaphore>,
    shutting_down: CancellationToken,
}

impl ListenerProtocol for EchoProtocol {
    async fn serve(
        &self,
        stream: ClientStream,
        permit: ConnectionPermit,
        allowed: AllowedRequests,
        closer: &ConnectionCloser,
    ) {
        let tracker = Arc::new(RequestTracker::new(&permit));
        let timeouts = SendTimeouts { response: HOUR, streaming: HOUR };
        let mut io =
            BufReader::new(GuardedIo::new(stream, Arc::clone(&tracker), timeouts, |_| true));
        let finish = CancellationToken::new();
        let mut session = Box::pin(async {
            let mut line = String::new();
            while tokio::select! { read = io.read_line(&mut line) => read.unwrap() > 0, () = finish.cancelled() => false }
            {
                tracker.start_request();
                self.started.add_permits(1);
                match line.trim() {
                    "wait" => self.shutting_down.cancelled().await,
                    "hang" => std::future::pending().await,
                    _ => {}
                }
                tracker.start_response(false);
                tracker.state.mark_idle();
                io.write_all(format!("{allowed:?} {line}").as_bytes()).await.unwrap();
                line.clear();
            }
        });
        closer.drive(&permit, &tracker, &mut session, |_| finish.cancel()).await;
    }

    fn overload_response(&self) -> Vec<u8> {
        b"full\n".to_vec()
    }

    fn tls_required_response(&self) -> Vec<u8> {
        b"not without TLS\n".to_vec()
    }

    fn stop_waiting(&self) {
        self.shutting_down.cancel();
    }
}

struct TestListener {
    address: SocketAddr,
    started: Arc<Semaphore>,
    shutdown: CancellationToken,
    task: JoinHandle<usize>,
}

impl TestListener {
    async fn start(max_connections: usize, drain: Duration) -> Self {
        Self::start_with(max_connections, drain, None).await
    }

    async fn start_with(max_connections: usize, drain: Duration, tls: Option<ListenerTls>) -> Self {
        Self::listen(ListenerOptions {
            connections: ConnectionLimit::new(max_connections),
            drain,
            tls,
        })
        .await
    }

    async fn listen(options: ListenerOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, shutdown, started) =
            (listener.local_addr().unwrap(), CancellationToken::new(), Arc::new(Semaphore::new(0)));
        let protocol =
            EchoProtocol { started: Arc::clone(&started), shutting_down: CancellationToken::new() };
        let task = tokio::spawn(listen(listener, protocol, options, shutdown.clone()));
        Self { address, started, shutdown, task }
    }

    /// Sends a line on a new connection and waits until the server has received it.
    async fn send(&self, line: &str) -> TcpStream {
        let mut stream = with_deadline(TcpStream::connect(self.address)).await.unwrap();
        stream.write_all(line.as_bytes()).await.unwrap();
        with_deadline(self.started.acquire()).await.unwrap().forget();
        stream
    }

    /// Sends a line on a new connection and asserts that the response is `expected`.
    async fn round_trip(&self, line: &str, expected: &str) -> TcpStream {
        let mut stream = self.send(line).await;
        let mut read = vec![0; expected.len()];
        with_deadline(stream.read_exact(&mut read)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&read), expected);
        stream
    }

    /// Shuts down the server and returns the number of connections that it closed forcibly.
    async fn stop(self) -> usize {
        self.shutdown.cancel();
        with_deadline(self.task).await.unwrap()
    }
}

async fn with_deadline<F: Future>(step: F) -> F::Output {
    tokio::time::timeout(DEADLINE, step).await.expect("the step finishes before the deadline")
}

/// Reads until the server closes the connection.
async fn read_until_closed(mut stream: TcpStream) -> String {
    let mut text = String::new();
    with_deadline(stream.read_to_string(&mut text)).await.unwrap();
    text
}

#[tokio::test]
async fn idle_connection_is_evicted_and_drain_finishes_active_requests() {
    let server = TestListener::start(2, HOUR).await;
    let waiting = server.send("wait\n").await;
    let idle = server.round_trip("a\n", "All a\n").await;
    let next = server.round_trip("b\n", "All b\n").await;
    assert_eq!(read_until_closed(idle).await, "", "the idle connection was evicted");
    assert_eq!(server.stop().await, 0, "no connection was closed forcibly");
    assert_eq!(read_until_closed(next).await, "");
    assert_eq!(read_until_closed(waiting).await, "All wait\n");
}

#[tokio::test]
async fn two_listeners_share_one_limit() {
    let options = ListenerOptions { connections: ConnectionLimit::new(1), drain: HOUR, tls: None };
    let (first, second) =
        (TestListener::listen(options.clone()).await, TestListener::listen(options).await);
    let idle = first.round_trip("a\n", "All a\n").await;
    let _waiting = second.send("wait\n").await;
    assert_eq!(
        read_until_closed(idle).await,
        "",
        "the idle connection was evicted by a connection to the other listener"
    );
    first.round_trip("b\n", "Probes b\n").await;
    assert_eq!((first.stop().await, second.stop().await), (0, 0));
}

#[tokio::test]
async fn client_without_a_slot_gets_the_overload_response() {
    let server = TestListener::start(1, Duration::from_millis(50)).await;
    let mut busy = vec![server.send("hang\n").await];
    let probe = server.round_trip("a\n", "Probes a\n").await;
    let rejected = loop {
        // Probes have separate slots, so use those up too.
        let mut stream = with_deadline(TcpStream::connect(server.address)).await.unwrap();
        stream.write_all(b"hang\n").await.unwrap();
        let mut first = [0];
        tokio::select! {
            started = server.started.acquire() => started.unwrap().forget(),
            read = stream.read_exact(&mut first) => {
                read.unwrap();
                assert_eq!(first, *b"f");
                break stream;
            }
        }
        busy.push(stream);
        assert!(busy.len() < 1_000, "the connection limit is not enforced");
    };
    assert_eq!(read_until_closed(rejected).await, "ull\n");
    assert_eq!(read_until_closed(probe).await, "", "the idle probe connection was evicted");
    assert_eq!(server.stop().await, busy.len(), "all hanging connections were closed forcibly");
}
