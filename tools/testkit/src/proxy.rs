//! A TCP proxy that injects network faults. A test can close, delay, stall, half-close or refuse
//! its connections.
//!
//! The faults are a shared state that applies immediately to all existing and future connections.
//! The proxy is independent of the protocol.

use std::{
    collections::{BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr, TcpListener as StdListener},
    sync::{
        Arc, Mutex, PoisonError,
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
    sync::{oneshot, watch},
    time::{Instant, sleep_until},
};

use crate::wait::WAIT_TIMEOUT;

/// A direction of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficDirection {
    /// From the client to the server.
    ToServer,
    /// From the server to the client.
    ToClient,
}

/// How the proxy handles the traffic in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TrafficFlow {
    /// Forwards the bytes immediately.
    #[default]
    Pass,
    /// Waits this long before forwarding each chunk, which also limits the throughput.
    Delay(Duration),
    /// Delays the bytes by this much, without limiting the throughput.
    Latency(Duration),
    /// Waits this long before forwarding a chunk that contains this text.
    DelayText(&'static str, Duration),
    /// Holds the bytes until the flow changes, like a network that temporarily drops every packet.
    Hold,
    /// Discards the next bytes and closes their connection. Toward the client, this loses the
    /// response to a request that the server has executed.
    CutAtNext,
}

/// The current faults of the proxy.
#[derive(Debug, Clone, Default)]
struct ProxyState {
    /// The port of the upstream server.
    server: u16,
    /// A server that gets every second connection instead.
    other_server: Option<u16>,
    to_server: TrafficFlow,
    to_client: TrafficFlow,
    refusing: bool,
    /// The clients whose traffic is held in both directions.
    held: BTreeSet<IpAddr>,
    /// A counter that is incremented to close all open connections.
    cuts: u64,
    /// Counters that are incremented to half-close each direction.
    closes_to_server: u64,
    closes_to_client: u64,
    received_bytes: Arc<AtomicUsize>,
    /// The first connection on which the server sends something takes this request.
    reset: Arc<Mutex<Option<ResetRequest>>>,
}

#[derive(Debug)]
struct ResetRequest {
    hold: Duration,
    done: oneshot::Sender<()>,
}

/// A proxy to a server on a loopback port. It stops when this value is dropped.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    state: watch::Sender<ProxyState>,
    accepted: Arc<AtomicUsize>,
    open_connections: Arc<AtomicUsize>,
    /// A dedicated runtime, so that the proxy works in both sync and async tests. It is only `None`
    /// during drop.
    runtime: Option<Runtime>,
}

/// The size of the read buffer.
const CHUNK_BYTES: usize = 16 << 10;
/// The maximum number of chunks that [`TrafficFlow::Latency`] buffers.
const DELAYED_CHUNKS_MAX: usize = 256;

impl Proxy {
    /// Starts a proxy to this port on 127.0.0.1.
    ///
    /// # Errors
    /// Returns an error if no port is available or the thread cannot be started.
    pub fn start(server: u16) -> Result<Self> {
        let listener = StdListener::bind((Ipv4Addr::LOCALHOST, 0))
            .context("cannot bind a port for the proxy")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (state, states) = watch::channel(ProxyState { server, ..ProxyState::default() });
        let (accepted, open_connections) = (Arc::default(), Arc::default());
        let accepting =
            accept(listener, states, Arc::clone(&accepted), Arc::clone(&open_connections));
        runtime.spawn(accepting);
        Ok(Self { port, state, accepted, open_connections, runtime: Some(runtime) })
    }

    /// Returns the port on 127.0.0.1 that clients connect to.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Sets how the traffic in one direction is handled.
    pub fn set(&self, direction: TrafficDirection, flow: TrafficFlow) {
        self.state.send_modify(|state| match direction {
            TrafficDirection::ToServer => state.to_server = flow,
            TrafficDirection::ToClient => state.to_client = flow,
        });
    }

    /// Sets how the traffic in both directions is handled.
    pub fn set_both(&self, flow: TrafficFlow) {
        self.set(TrafficDirection::ToServer, flow);
        self.set(TrafficDirection::ToClient, flow);
    }

    /// Holds the traffic of clients at one address in both directions, until `heal` is called.
    /// Other clients are not affected.
    pub fn hold_client(&self, address: IpAddr) {
        self.state.send_modify(|state| {
            state.held.insert(address);
        });
    }

    /// Sends every second connection to another port on 127.0.0.1, like a load balancer.
    pub fn alternate_with(&self, server: u16) {
        self.state.send_modify(|state| state.other_server = Some(server));
    }

    /// Simulates a failover by closing all connections and forwarding new ones to another port on
    /// 127.0.0.1.
    pub fn fail_over_to(&self, server: u16) {
        self.state.send_modify(|state| {
            state.cuts += 1;
            state.server = server;
        });
    }

    /// Forwards new connections to another port on 127.0.0.1 but keeps the existing ones, like a
    /// failover that did not fence the old server.
    pub fn route_new_connections_to(&self, server: u16) {
        self.state.send_modify(|state| state.server = server);
    }

    /// Closes all open connections. New connections are still accepted.
    pub fn cut(&self) {
        self.state.send_modify(|state| state.cuts += 1);
    }

    /// Selects the next connection on which the server sends something, holds the server's bytes
    /// for `hold`, and then closes the connection without delivering them. Requests reach the
    /// server until then, and other connections are not affected.
    ///
    /// # Errors
    /// Returns an error if the server sends nothing for [`WAIT_TIMEOUT`].
    pub async fn reset_one(&self, hold: Duration) -> Result<()> {
        let (done, closed) = oneshot::channel();
        self.state.borrow().replace_reset(Some(ResetRequest { hold, done }));
        // If the sender is dropped, the connection was closed earlier, which also loses the bytes.
        let result = tokio::time::timeout(WAIT_TIMEOUT, closed).await;
        result.map(drop).context("no connection was reset, because the server sent nothing")
    }

    /// Closes all open connections, and closes new ones immediately until `heal` is called.
    pub fn refuse(&self) {
        self.state.send_modify(|state| {
            state.cuts += 1;
            state.refusing = true;
        });
    }

    /// Half-closes all open connections in one direction, as if the sender had shut down its side.
    /// The other direction keeps working.
    pub fn half_close(&self, direction: TrafficDirection) {
        self.state.send_modify(|state| match direction {
            TrafficDirection::ToServer => state.closes_to_server += 1,
            TrafficDirection::ToClient => state.closes_to_client += 1,
        });
    }

    /// Removes all faults. Connections that were closed remain closed.
    pub fn heal(&self) {
        self.state.send_modify(|state| {
            *state = ProxyState {
                to_server: TrafficFlow::Pass,
                to_client: TrafficFlow::Pass,
                refusing: false,
                held: BTreeSet::new(),
                ..state.clone()
            };
        });
    }

    /// Returns the total number of accepted connections.
    #[must_use]
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    /// Returns the number of bytes that the server has sent.
    #[must_use]
    pub fn received_bytes(&self) -> usize {
        self.state.borrow().received_bytes.load(Ordering::SeqCst)
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn open_connections(&self) -> usize {
        self.open_connections.load(Ordering::SeqCst)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Do not wait for the shutdown, because blocking inside another runtime would panic.
            runtime.shutdown_background();
        }
    }
}

impl ProxyState {
    fn replace_reset(&self, request: Option<ResetRequest>) -> Option<ResetRequest> {
        std::mem::replace(&mut self.reset.lock().unwrap_or_else(PoisonError::into_inner), request)
    }

    fn flow(&self, direction: TrafficDirection, client: IpAddr) -> TrafficFlow {
        match direction {
            _ if self.held.contains(&client) => TrafficFlow::Hold,
            TrafficDirection::ToServer => self.to_server,
            TrafficDirection::ToClient => self.to_client,
        }
    }

    const fn half_close_count(&self, direction: TrafficDirection) -> u64 {
        match direction {
            TrafficDirection::ToServer => self.closes_to_server,
            TrafficDirection::ToClient => self.closes_to_client,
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
        let number = accepted.fetch_add(1, Ordering::SeqCst);
        if states.borrow().refusing {
            continue;
        }
        let (states, open) = (states.clone(), Arc::clone(&open));
        tokio::spawn(async move {
            open.fetch_add(1, Ordering::SeqCst);
            // Ignore the result, because both sockets are closed in any case.
            let _result = connection(client, number, states).await;
            open.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

async fn connection(
    client: TcpStream,
    number: usize,
    mut states: watch::Receiver<ProxyState>,
) -> Result<()> {
    let ProxyState { mut server, other_server, cuts, .. } = *states.borrow_and_update();
    if number % 2 == 1 {
        server = other_server.unwrap_or(server);
    }
    let address = client.peer_addr()?.ip();
    let both = async {
        let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let upstream =
            forward(from_client, to_server, TrafficDirection::ToServer, address, states.clone());
        let downstream =
            forward(from_server, to_client, TrafficDirection::ToClient, address, states.clone());
        tokio::try_join!(upstream, downstream).map(|_| ())
    };
    let mut watched = states.clone();
    tokio::select! {
        result = both => result,
        _ = watched.wait_for(|state| state.cuts != cuts) => Ok(()),
    }
}

/// Forwards bytes in one direction and propagates the end of the stream. An error closes the
/// connection.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: TrafficDirection,
    client: IpAddr,
    mut states: watch::Receiver<ProxyState>,
) -> Result<()> {
    let closes = states.borrow().half_close_count(direction);
    let mut closed = states.clone();
    let forwarding = async {
        let (mut buffer, mut delayed) =
            (vec![0; CHUNK_BYTES], VecDeque::<(Instant, Vec<u8>)>::new());
        loop {
            let next_due = delayed.front().map(|(due, _)| *due);
            let read = tokio::select! {
                read = from.read(&mut buffer), if delayed.len() < DELAYED_CHUNKS_MAX => read?,
                () = sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {
                    to.write_all(&delayed.pop_front().map(|(_, bytes)| bytes).unwrap_or_default()).await?;
                    continue;
                }
            };
            if direction == TrafficDirection::ToClient && read > 0 {
                states.borrow().received_bytes.fetch_add(read, Ordering::SeqCst);
                let reset = states.borrow().replace_reset(None);
                if let Some(ResetRequest { hold, done }) = reset {
                    tokio::time::sleep(hold).await;
                    done.send(()).ok();
                    anyhow::bail!("reset");
                }
            }
            let flow = states.borrow().flow(direction, client);
            if let (TrafficFlow::Latency(latency), Some(bytes @ [_, ..])) =
                (flow, buffer.get(..read))
            {
                delayed.push_back((Instant::now() + latency, bytes.to_vec()));
                continue;
            }
            for (due, bytes) in std::mem::take(&mut delayed) {
                sleep_until(due).await;
                to.write_all(&bytes).await?;
            }
            if let (TrafficFlow::DelayText(text, delay), Some(bytes)) = (flow, buffer.get(..read))
                && bytes.windows(text.len()).any(|window| window == text.as_bytes())
            {
                tokio::time::sleep(delay).await;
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
        _ = closed.wait_for(|state| state.half_close_count(direction) != closes) => Ok(()),
    };
    to.shutdown().await?;
    result
}

/// Waits until the current flow allows bytes to be forwarded.
async fn wait_for_flow(
    direction: TrafficDirection,
    client: IpAddr,
    states: &mut watch::Receiver<ProxyState>,
) -> Result<()> {
    loop {
        let flow = states.borrow_and_update().flow(direction, client);
        match flow {
            TrafficFlow::Pass | TrafficFlow::Latency(_) | TrafficFlow::DelayText(..) => {
                return Ok(());
            }
            TrafficFlow::Delay(delay) => {
                tokio::time::sleep(delay).await;
                return Ok(());
            }
            TrafficFlow::Hold => states.changed().await?,
            TrafficFlow::CutAtNext => anyhow::bail!("cut"),
        }
    }
}
