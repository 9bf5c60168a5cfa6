//! `StorageProxy`: an HTTP proxy that records each request to object storage, and treats it as a test's script says.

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

use super::{moto::variables, request::Request, response::MockResponse};

/// The longest wait for a client or for the server.
const IO_TIMEOUT: Duration = Duration::from_secs(300);

/// What becomes of a request.
#[derive(Debug, Clone)]
pub enum ProxyAction {
    /// It passes.
    Pass,
    /// The connection is cut, and the server sees nothing.
    DropRequest,
    /// The server does its work, and the connection is cut.
    DropResponse,
    /// The connection is cut in the middle of the answer.
    TruncateResponse,
    /// It passes, and reaches the server again after this long.
    Duplicate(Duration),
    /// Its body and its answer pass at so many bytes a second.
    Slow(usize),
    /// The server sees nothing, and the client gets no answer until it hangs up.
    Hold,
    /// The same, but the server does its work.
    HoldResponse,
    /// The server sees nothing, and the client gets this.
    Respond(MockResponse),
}

type Script = Box<dyn FnMut(&Request) -> ProxyAction + Send>;

struct StorageProxyState {
    script: Script,
    requests: Vec<Request>,
    /// Requests whose treatment has not ended.
    in_flight: usize,
}

/// A proxy on loopback. It ends with this value.
pub struct StorageProxy {
    port: u16,
    state: Arc<Mutex<StorageProxyState>>,
}

impl StorageProxy {
    /// One that passes everything to this port of 127.0.0.1.
    ///
    /// # Errors
    /// The system has no port to give.
    pub fn start(server: u16) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let state = Arc::new(Mutex::new(StorageProxyState {
            script: Box::new(|_| ProxyAction::Pass),
            requests: Vec::new(),
            in_flight: 0,
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || accept(&listener, &weak, server));
        Ok(Self { port, state })
    }

    /// One without a server: the script answers every request.
    ///
    /// # Errors
    /// The system has no port to give.
    pub fn mock(mut script: impl FnMut(&Request) -> MockResponse + Send + 'static) -> Result<Self> {
        let proxy = Self::start(0)?;
        proxy.script(move |request| ProxyAction::Respond(script(request)));
        Ok(proxy)
    }

    /// The port on 127.0.0.1 that clients connect to.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The variables of a client: keys, and this proxy as every endpoint.
    #[must_use]
    pub fn variables(&self) -> BTreeMap<&'static str, OsString> {
        variables(self.port)
    }

    /// Decides what becomes of each request from now on.
    pub fn script(&self, script: impl FnMut(&Request) -> ProxyAction + Send + 'static) {
        lock(&self.state).script = Box::new(script);
    }

    /// Treats all requests from now on alike.
    pub fn apply_to_all(&self, action: ProxyAction) {
        self.script(move |_| action.clone());
    }

    /// All requests so far, in the order of their arrival.
    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        lock(&self.state).requests.clone()
    }

    /// Whether no request is on its way to the server or back.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        lock(&self.state).in_flight == 0
    }
}

impl Drop for StorageProxy {
    fn drop(&mut self) {
        // The accepting thread ends at the first connection after the state has gone.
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

fn accept(listener: &TcpListener, state: &Weak<Mutex<StorageProxyState>>, server: u16) {
    for client in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
        let state = Weak::clone(state);
        // A connection that fails is the client's matter.
        thread::spawn(move || serve(&client, &state, server).ok());
    }
}

/// Serves one request: the server closes each connection too.
fn serve(client: &TcpStream, state: &Weak<Mutex<StorageProxyState>>, server: u16) -> Result<()> {
    client.set_read_timeout(Some(IO_TIMEOUT))?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut reader = BufReader::new(client);
    let (request, head) = Request::read(&mut reader)?;
    let action = {
        let Some(state) = state.upgrade() else { return Ok(()) };
        let mut state = lock(&state);
        state.requests.push(request.clone());
        state.in_flight += 1;
        (state.script)(&request)
    };
    let result = apply_action(&mut reader, &request, head, &action, server);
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
    request: &Request,
    mut bytes: Vec<u8>,
    action: &ProxyAction,
    server: u16,
) -> io::Result<()> {
    let mut client = *reader.get_ref();
    let rate = if let ProxyAction::Slow(rate) = action { *rate } else { usize::MAX };
    let head = bytes.len();
    bytes.resize(head + request.length(), 0);
    for chunk in bytes.split_at_mut(head).1.chunks_mut(rate / 10) {
        reader.read_exact(chunk)?;
        throttle(chunk.len(), rate);
    }
    match action {
        ProxyAction::Pass | ProxyAction::Slow(_) => {
            forward(&bytes, server)?.chunks(rate / 10).try_for_each(|chunk| {
                throttle(chunk.len(), rate);
                client.write_all(chunk)
            })
        }
        ProxyAction::DropRequest | ProxyAction::Hold => Ok(()),
        ProxyAction::DropResponse | ProxyAction::HoldResponse => forward(&bytes, server).map(drop),
        ProxyAction::TruncateResponse => forward(&bytes, server)
            .and_then(|response| client.write_all(response.split_at(response.len() / 2).0)),
        ProxyAction::Duplicate(delay) => {
            client.write_all(&forward(&bytes, server)?)?;
            client.shutdown(std::net::Shutdown::Write)?;
            wait(*delay);
            forward(&bytes, server).map(drop)
        }
        ProxyAction::Respond(response) => client.write_all(&response.to_bytes(&request.method)),
    }
}

fn forward(request: &[u8], server: u16) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, server))?;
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
