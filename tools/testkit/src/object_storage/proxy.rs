//! An HTTP proxy that records each request to object storage and injects the faults that a test's
//! script specifies.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;

use super::{moto::variables, request::StorageRequest, response::MockResponse};

/// The I/O timeout for connections to the client and the server.
const IO_TIMEOUT: Duration = Duration::from_secs(300);

/// How the proxy handles a request.
#[derive(Debug, Clone)]
pub enum ProxyAction {
    /// Forwards the request and the response unchanged.
    Pass,
    /// Closes the connection without forwarding the request.
    DropRequest,
    /// Forwards the request, but closes the connection without sending the response.
    DropResponse,
    /// Closes the connection halfway through the response.
    TruncateResponse,
    /// Forwards the request, and then sends it to the server again after this delay.
    Duplicate(Duration),
    /// Throttles the request body and the response to this many bytes per second.
    Slow(usize),
    /// Neither forwards the request nor responds, until the client disconnects.
    Hold,
    /// Forwards the request, but withholds the response until the client disconnects.
    HoldResponse,
    /// Returns this response without forwarding the request.
    Respond(MockResponse),
}

type ProxyScript = Box<dyn FnMut(&StorageRequest) -> ProxyAction + Send>;

struct StorageProxyState {
    script: ProxyScript,
    requests: Vec<StorageRequest>,
    /// The number of requests that are being handled.
    in_flight: usize,
}

/// A proxy on a loopback port. It stops when this value is dropped.
pub struct StorageProxy {
    port: u16,
    state: Arc<Mutex<StorageProxyState>>,
}

impl StorageProxy {
    /// Starts a proxy that forwards all requests to `upstream_port` on 127.0.0.1.
    ///
    /// # Errors
    /// Returns an error if no port is available.
    pub fn start(upstream_port: u16) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let state = Arc::new(Mutex::new(StorageProxyState {
            script: Box::new(|_| ProxyAction::Pass),
            requests: Vec::new(),
            in_flight: 0,
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || accept(&listener, &weak, upstream_port));
        Ok(Self { port, state })
    }

    /// Starts a mock server, in which the script provides the response to every request.
    ///
    /// # Errors
    /// Returns an error if no port is available.
    pub fn mock(
        mut script: impl FnMut(&StorageRequest) -> MockResponse + Send + 'static,
    ) -> Result<Self> {
        let proxy = Self::start(0)?;
        proxy.script(move |request| ProxyAction::Respond(script(request)));
        Ok(proxy)
    }

    /// Returns the port on 127.0.0.1 that clients connect to.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the environment variables for a client, with credentials and with every AWS endpoint
    /// set to this proxy.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<&'static str, OsString> {
        variables(self.port)
    }

    /// Sets the script that decides how each subsequent request is handled.
    pub fn script(&self, script: impl FnMut(&StorageRequest) -> ProxyAction + Send + 'static) {
        lock(&self.state).script = Box::new(script);
    }

    /// Handles all subsequent requests in the same way.
    pub fn apply_to_all(&self, action: ProxyAction) {
        self.script(move |_| action.clone());
    }

    /// Returns all requests so far, in order of arrival.
    #[must_use]
    pub fn requests(&self) -> Vec<StorageRequest> {
        lock(&self.state).requests.clone()
    }

    /// Returns whether no request is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        lock(&self.state).in_flight == 0
    }
}

impl Drop for StorageProxy {
    fn drop(&mut self) {
        // Drop the shared state and then connect, which wakes the accept thread so that it exits.
        self.state = Arc::new(Mutex::new(StorageProxyState {
            script: Box::new(|_| ProxyAction::Pass),
            requests: Vec::new(),
            in_flight: 0,
        }));
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
    }
}

fn lock(state: &Mutex<StorageProxyState>) -> MutexGuard<'_, StorageProxyState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn accept(listener: &TcpListener, state: &Weak<Mutex<StorageProxyState>>, upstream_port: u16) {
    for client in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
        let state = Weak::clone(state);
        // Ignore connection errors, because the client sees them too.
        thread::spawn(move || serve(&client, &state, upstream_port).ok());
    }
}

/// Serves a single request per connection, as the upstream server does.
fn serve(
    client: &TcpStream,
    state: &Weak<Mutex<StorageProxyState>>,
    upstream_port: u16,
) -> Result<()> {
    client.set_read_timeout(Some(IO_TIMEOUT))?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut reader = BufReader::new(client);
    let (request, head) = StorageRequest::read(&mut reader)?;
    let action = {
        let Some(state) = state.upgrade() else { return Ok(()) };
        let mut state = lock(&state);
        state.requests.push(request.clone());
        state.in_flight += 1;
        (state.script)(&request)
    };
    let result = apply_action(&mut reader, &request, head, &action, upstream_port);
    if let Some(state) = state.upgrade() {
        lock(&state).in_flight -= 1;
    }
    if matches!(action, ProxyAction::Hold | ProxyAction::HoldResponse) {
        io::copy(&mut reader, &mut io::sink())?;
    }
    Ok(result?)
}

fn apply_action(
    reader: &mut BufReader<&TcpStream>,
    request: &StorageRequest,
    mut bytes: Vec<u8>,
    action: &ProxyAction,
    upstream_port: u16,
) -> io::Result<()> {
    let mut client = *reader.get_ref();
    let rate = if let ProxyAction::Slow(rate) = action { *rate } else { usize::MAX };
    let head_length = bytes.len();
    bytes.resize(head_length + request.length(), 0);
    for chunk in bytes.split_at_mut(head_length).1.chunks_mut(rate / 10) {
        reader.read_exact(chunk)?;
        throttle(chunk.len(), rate);
    }
    match action {
        ProxyAction::Pass | ProxyAction::Slow(_) => {
            forward(&bytes, upstream_port)?.chunks(rate / 10).try_for_each(|chunk| {
                throttle(chunk.len(), rate);
                client.write_all(chunk)
            })
        }
        ProxyAction::DropRequest | ProxyAction::Hold => Ok(()),
        ProxyAction::DropResponse | ProxyAction::HoldResponse => {
            forward(&bytes, upstream_port).map(drop)
        }
        ProxyAction::TruncateResponse => forward(&bytes, upstream_port)
            .and_then(|response| client.write_all(response.split_at(response.len() / 2).0)),
        ProxyAction::Duplicate(delay) => {
            client.write_all(&forward(&bytes, upstream_port)?)?;
            client.shutdown(std::net::Shutdown::Write)?;
            wait(*delay);
            forward(&bytes, upstream_port).map(drop)
        }
        ProxyAction::Respond(response) => client.write_all(&response.to_bytes(&request.method)),
    }
}

fn forward(request: &[u8], upstream_port: u16) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, upstream_port))?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(request)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response)
}

fn throttle(bytes: usize, rate: usize) {
    wait(Duration::from_secs_f64(bytes as f64 / rate as f64));
}

fn wait(time: Duration) {
    let end = Instant::now() + time;
    while let Some(remaining) = end.checked_duration_since(Instant::now()) {
        thread::park_timeout(remaining);
    }
}
