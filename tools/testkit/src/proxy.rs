//! `Proxy`: a TCP link that a test can break: cut, delayed, held still, closed in one direction, or refusing.
//!
//! What a link does is a state that all its connections follow at once, those that are open and those to come. It knows bytes alone.

use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr, TcpListener as StdListener},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    runtime::Runtime,
    sync::watch,
    time::{Instant, sleep_until},
};

/// Which way bytes go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the client to the server.
    ToServer,
    /// From the server to the client.
    ToClient,
}

/// What becomes of the bytes that go one way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Flow {
    /// They pass.
    #[default]
    Pass,
    /// Each piece passes after this long.
    Delay(Duration),
    /// They arrive this much later, without reducing the throughput.
    Latency(Duration),
    /// They wait until this changes: as behind a link that drops every packet, until it is well again.
    Hold,
    /// The next ones are swallowed, and their connection is cut. To the client: the server has done its work, and the answer is lost.
    CutAtNext,
}

/// What the link does now.
#[derive(Debug, Clone, Default)]
struct ProxyState {
    /// The port that it leads to.
    server: u16,
    to_server: Flow,
    to_client: Flow,
    refusing: bool,
    /// Clients whose bytes wait in both directions.
    held: BTreeSet<IpAddr>,
    /// How often everything was cut.
    cuts: u64,
    /// How often each direction was closed.
    closes_to_server: u64,
    closes_to_client: u64,
}

/// A link to a server on loopback. It ends with this value.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: watch::Sender<ProxyState>,
    accepted: Arc<AtomicUsize>,
    open: Arc<AtomicUsize>,
    /// Its own, so that it serves tests with and without a runtime. `None` only while it is dropped.
    runtime: Option<Runtime>,
}

/// Bytes that are read at once.
const CHUNK_BYTES: usize = 16 << 10;
/// The number of reads that [`Flow::Latency`] holds back at most.
const DELAYED_MAX: usize = 256;

impl Proxy {
    /// A link to this port on 127.0.0.1.
    ///
    /// # Errors
    /// The system has no port or no thread to give.
    pub fn start(server: u16) -> Result<Self> {
        let listener =
            StdListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no port for a proxy")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (state, states) = watch::channel(ProxyState { server, ..ProxyState::default() });
        let (accepted, open) = (Arc::default(), Arc::default());
        let accepting = accept(listener, states, Arc::clone(&accepted), Arc::clone(&open));
        runtime.spawn(accepting);
        Ok(Self { port, state, accepted, open, runtime: Some(runtime) })
    }

    /// The port on 127.0.0.1 that clients connect to.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Says what becomes of the bytes that go this way.
    pub fn set(&self, direction: Direction, flow: Flow) {
        self.state.send_modify(|state| match direction {
            Direction::ToServer => state.to_server = flow,
            Direction::ToClient => state.to_client = flow,
        });
    }

    /// The same for both ways.
    pub fn set_both(&self, flow: Flow) {
        self.set(Direction::ToServer, flow);
        self.set(Direction::ToClient, flow);
    }

    /// Holds both directions for the clients at one address, until `heal`. Other clients are not affected.
    pub fn hold_client(&self, address: IpAddr) {
        self.state.send_modify(|state| {
            state.held.insert(address);
        });
    }

    /// Cuts every connection, and leads new ones to another port on 127.0.0.1: a failover.
    pub fn fail_over_to(&self, server: u16) {
        self.state.send_modify(|state| {
            state.cuts += 1;
            state.server = server;
        });
    }

    /// Leads new connections to another port on 127.0.0.1. Those that are open go on: a failover from a server that nobody shut off.
    pub fn route_new_connections_to(&self, server: u16) {
        self.state.send_modify(|state| state.server = server);
    }

    /// Cuts every connection that is open now. New ones are taken.
    pub fn cut(&self) {
        self.state.send_modify(|state| state.cuts += 1);
    }

    /// Cuts every connection, and closes new ones at once, until `heal`.
    pub fn refuse(&self) {
        self.state.send_modify(|state| {
            state.cuts += 1;
            state.refusing = true;
        });
    }

    /// Ends this direction of every connection that is open now, as if its sender had nothing more to say. The other goes on.
    pub fn half_close(&self, direction: Direction) {
        self.state.send_modify(|state| match direction {
            Direction::ToServer => state.closes_to_server += 1,
            Direction::ToClient => state.closes_to_client += 1,
        });
    }

    /// Everything passes again. What was cut stays cut.
    pub fn heal(&self) {
        self.state.send_modify(|state| {
            *state = ProxyState {
                to_server: Flow::Pass,
                to_client: Flow::Pass,
                refusing: false,
                held: BTreeSet::new(),
                ..*state
            };
        });
    }

    /// Connections that were ever taken.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    /// Connections that are open.
    #[must_use]
    pub fn open(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Within another runtime, waiting for the end would panic.
            runtime.shutdown_background();
        }
    }
}

impl ProxyState {
    fn flow(&self, direction: Direction, client: IpAddr) -> Flow {
        match direction {
            _ if self.held.contains(&client) => Flow::Hold,
            Direction::ToServer => self.to_server,
            Direction::ToClient => self.to_client,
        }
    }

    const fn closes(&self, direction: Direction) -> u64 {
        match direction {
            Direction::ToServer => self.closes_to_server,
            Direction::ToClient => self.closes_to_client,
        }
    }
}

async fn accept(
    listener: StdListener,
    states: watch::Receiver<ProxyState>,
    accepted: Arc<AtomicUsize>,
    open: Arc<AtomicUsize>,
) -> Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (client, _) = listener.accept().await?;
        accepted.fetch_add(1, Ordering::SeqCst);
        if states.borrow().refusing {
            continue;
        }
        let (states, open) = (states.clone(), Arc::clone(&open));
        tokio::spawn(async move {
            open.fetch_add(1, Ordering::SeqCst);
            // However it ends, both sides are closed by it.
            let _result = connection(client, states).await;
            open.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

async fn connection(client: TcpStream, mut states: watch::Receiver<ProxyState>) -> Result<()> {
    let ProxyState { server, cuts, .. } = *states.borrow_and_update();
    let address = client.peer_addr()?.ip();
    let both = async {
        let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let upstream =
            forward(from_client, to_server, Direction::ToServer, address, states.clone());
        let downstream =
            forward(from_server, to_client, Direction::ToClient, address, states.clone());
        tokio::try_join!(upstream, downstream).map(|_| ())
    };
    let mut watched = states.clone();
    tokio::select! {
        result = both => result,
        _ = watched.wait_for(|state| state.cuts != cuts) => Ok(()),
    }
}

/// Carries bytes one way until their end, which it carries too. An error cuts the connection.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: Direction,
    client: IpAddr,
    mut states: watch::Receiver<ProxyState>,
) -> Result<()> {
    let closes = states.borrow().closes(direction);
    let mut closed = states.clone();
    let forwarding = async {
        let (mut buffer, mut delayed) =
            (vec![0; CHUNK_BYTES], VecDeque::<(Instant, Vec<u8>)>::new());
        loop {
            let next_due = delayed.front().map(|(due, _)| *due);
            let read = tokio::select! {
                read = from.read(&mut buffer), if delayed.len() < DELAYED_MAX => read?,
                () = sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {
                    to.write_all(&delayed.pop_front().map(|(_, bytes)| bytes).unwrap_or_default()).await?;
                    continue;
                }
            };
            let flow = states.borrow().flow(direction, client);
            if let (Flow::Latency(latency), Some(bytes @ [_, ..])) = (flow, buffer.get(..read)) {
                delayed.push_back((Instant::now() + latency, bytes.to_vec()));
                continue;
            }
            for (due, bytes) in std::mem::take(&mut delayed) {
                sleep_until(due).await;
                to.write_all(&bytes).await?;
            }
            wait_for_flow(direction, client, &mut states).await?;
            match buffer.get(..read) {
                Some(bytes) if !bytes.is_empty() => to.write_all(bytes).await?,
                _ => return anyhow::Ok(()),
            }
        }
    };
    let result = tokio::select! {
        result = forwarding => result,
        _ = closed.wait_for(|state| state.closes(direction) != closes) => Ok(()),
    };
    to.shutdown().await?;
    result
}

/// Waits until bytes may pass.
async fn wait_for_flow(
    direction: Direction,
    client: IpAddr,
    states: &mut watch::Receiver<ProxyState>,
) -> Result<()> {
    loop {
        let flow = states.borrow_and_update().flow(direction, client);
        match flow {
            Flow::Pass | Flow::Latency(_) => return Ok(()),
            Flow::Delay(delay) => {
                tokio::time::sleep(delay).await;
                return Ok(());
            }
            Flow::Hold => states.changed().await?,
            Flow::CutAtNext => anyhow::bail!("cut"),
        }
    }
}
