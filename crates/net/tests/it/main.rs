//! A listener whose protocol is not HTTP: it answers each line with the same line.

#![expect(clippy::unwrap_used, reason = "a test may fail loudly, in its helpers too")]

mod tls;

use std::{future::Future, net::SocketAddr, sync::Arc, time::Duration};

use kvstore_net::{
    Closing, ConnectionLimit, GuardedIo, ListenerOptions, Place, Protocol, SendTimeouts, Serves,
    Stream, Tls, Watch, listen,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

/// No step of a test may take longer.
const DEADLINE: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3_600);

/// Two lines have a meaning: `wait` is answered once the server stops, and `hang` never.
struct Lines {
    begun: Arc<Semaphore>,
    stops: CancellationToken,
}

impl Protocol for Lines {
    async fn serve(&self, stream: Stream, place: Place, serves: Serves, closing: &Closing) {
        let watch = Arc::new(Watch::new(&place));
        let timeouts = SendTimeouts { answer: HOUR, endless: HOUR };
        let mut io = BufReader::new(GuardedIo::new(stream, Arc::clone(&watch), timeouts, |_| true));
        let finish = CancellationToken::new();
        let mut session = Box::pin(async {
            let mut line = String::new();
            while tokio::select! { read = io.read_line(&mut line) => read.unwrap() > 0, () = finish.cancelled() => false }
            {
                watch.begin();
                self.begun.add_permits(1);
                match line.trim() {
                    "wait" => self.stops.cancelled().await,
                    "hang" => std::future::pending().await,
                    _ => {}
                }
                watch.answered(false);
                watch.seat.ended();
                io.write_all(format!("{serves:?} {line}").as_bytes()).await.unwrap();
                line.clear();
            }
        });
        closing.drive(&place, &watch, &mut session, |_| finish.cancel()).await;
    }

    fn refusal(&self) -> Vec<u8> {
        b"full\n".to_vec()
    }

    fn refusal_without_tls(&self) -> Vec<u8> {
        b"not without TLS\n".to_vec()
    }

    fn stop_waiting(&self) {
        self.stops.cancel();
    }
}

struct Server {
    address: SocketAddr,
    begun: Arc<Semaphore>,
    shutdown: CancellationToken,
    task: JoinHandle<usize>,
}

impl Server {
    async fn start(max_connections: usize, drain: Duration) -> Self {
        Self::start_with(max_connections, drain, None).await
    }

    async fn start_with(max_connections: usize, drain: Duration, tls: Option<Tls>) -> Self {
        Self::listen(ListenerOptions {
            connections: ConnectionLimit::new(max_connections),
            drain,
            tls,
        })
        .await
    }

    async fn listen(options: ListenerOptions) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, shutdown, begun) =
            (listener.local_addr().unwrap(), CancellationToken::new(), Arc::new(Semaphore::new(0)));
        let lines = Lines { begun: Arc::clone(&begun), stops: CancellationToken::new() };
        let task = tokio::spawn(listen(listener, lines, options, shutdown.clone()));
        Self { address, begun, shutdown, task }
    }

    /// Sends a line on a connection of its own, and waits until the server has it.
    async fn send(&self, line: &str) -> TcpStream {
        let mut stream = within(TcpStream::connect(self.address)).await.unwrap();
        stream.write_all(line.as_bytes()).await.unwrap();
        within(self.begun.acquire()).await.unwrap().forget();
        stream
    }

    /// The same, with the answer.
    async fn ask(&self, line: &str, answer: &str) -> TcpStream {
        let mut stream = self.send(line).await;
        let mut read = vec![0; answer.len()];
        within(stream.read_exact(&mut read)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&read), answer);
        stream
    }

    /// Stops the server. Returns how many connections it cut.
    async fn stop(self) -> usize {
        self.shutdown.cancel();
        within(self.task).await.unwrap()
    }
}

async fn within<F: Future>(step: F) -> F::Output {
    tokio::time::timeout(DEADLINE, step).await.expect("a step that takes less time")
}

/// What comes until the server closes the connection.
async fn rest(mut stream: TcpStream) -> String {
    let mut text = String::new();
    within(stream.read_to_string(&mut text)).await.unwrap();
    text
}

#[tokio::test]
async fn an_idle_connection_gives_way_and_a_drain_finishes_what_is_under_way() {
    let server = Server::start(2, HOUR).await;
    let waiting = server.send("wait\n").await;
    let idle = server.ask("a\n", "All a\n").await;
    let next = server.ask("b\n", "All b\n").await;
    assert_eq!(rest(idle).await, "", "it lost its place");
    assert_eq!(server.stop().await, 0, "no connection was cut");
    assert_eq!(rest(next).await, "");
    assert_eq!(rest(waiting).await, "All wait\n");
}

#[tokio::test]
async fn two_listeners_share_one_limit() {
    let options = ListenerOptions { connections: ConnectionLimit::new(1), drain: HOUR, tls: None };
    let (first, second) = (Server::listen(options.clone()).await, Server::listen(options).await);
    let idle = first.ask("a\n", "All a\n").await;
    let _waiting = second.send("wait\n").await;
    assert_eq!(rest(idle).await, "", "it lost its place to a connection of the other listener");
    first.ask("b\n", "Probes b\n").await;
    assert_eq!((first.stop().await, second.stop().await), (0, 0));
}

#[tokio::test]
async fn without_a_place_the_protocol_says_what_is_sent() {
    let server = Server::start(1, Duration::from_millis(50)).await;
    let mut busy = vec![server.send("hang\n").await];
    let probe = server.ask("a\n", "Probes a\n").await;
    let refused = loop {
        // Probes have places of their own, which are used up too.
        let mut stream = within(TcpStream::connect(server.address)).await.unwrap();
        stream.write_all(b"hang\n").await.unwrap();
        let mut first = [0];
        tokio::select! {
            begun = server.begun.acquire() => begun.unwrap().forget(),
            read = stream.read_exact(&mut first) => {
                read.unwrap();
                assert_eq!(first, *b"f");
                break stream;
            }
        }
        busy.push(stream);
        assert!(busy.len() < 1_000, "there is no limit");
    };
    assert_eq!(rest(refused).await, "ull\n");
    assert_eq!(rest(probe).await, "", "it was idle");
    assert_eq!(server.stop().await, busy.len(), "all that hang were cut");
}
