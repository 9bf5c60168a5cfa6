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

use super::{answer::Answer, moto::variables, request::Request};

/// The longest wait for a client or for the server.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// What becomes of a request.
#[derive(Debug, Clone)]
pub enum Treatment {
    /// It passes.
    Pass,
    /// The connection is cut, and the server sees nothing.
    LoseRequest,
    /// The server does its work, and the connection is cut.
    LoseAnswer,
    /// The connection is cut in the middle of the answer.
    CutAnswer,
    /// It passes, and reaches the server again after this long.
    Repeat(Duration),
    /// Its body and its answer pass at so many bytes a second.
    Slow(usize),
    /// The server sees nothing, and the client gets no answer until it hangs up.
    Hold,
    /// The same, but the server does its work.
    HoldAnswer,
    /// The server sees nothing, and the client gets this.
    Answer(Answer),
}

type Script = Box<dyn FnMut(&Request) -> Treatment + Send>;

struct State {
    script: Script,
    requests: Vec<Request>,
    /// Requests whose treatment has not ended.
    under_way: usize,
}

/// A proxy on loopback. It ends with this value.
pub struct StorageProxy {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl StorageProxy {
    /// One that passes everything to this port of 127.0.0.1.
    ///
    /// # Errors
    /// The system has no port to give.
    pub fn start(server: u16) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let state = Arc::new(Mutex::new(State {
            script: Box::new(|_| Treatment::Pass),
            requests: Vec::new(),
            under_way: 0,
        }));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || accept(&listener, &weak, server));
        Ok(Self { port, state })
    }

    /// One without a server: the script answers every request.
    ///
    /// # Errors
    /// The system has no port to give.
    pub fn mock(mut script: impl FnMut(&Request) -> Answer + Send + 'static) -> Result<Self> {
        let proxy = Self::start(0)?;
        proxy.script(move |request| Treatment::Answer(script(request)));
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
    pub fn script(&self, script: impl FnMut(&Request) -> Treatment + Send + 'static) {
        lock(&self.state).script = Box::new(script);
    }

    /// Treats all requests from now on alike.
    pub fn treat_all(&self, treatment: Treatment) {
        self.script(move |_| treatment.clone());
    }

    /// All requests so far, in the order of their arrival.
    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        lock(&self.state).requests.clone()
    }

    /// Whether no request is on its way to the server or back.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        lock(&self.state).under_way == 0
    }
}

impl Drop for StorageProxy {
    fn drop(&mut self) {
        // The accepting thread ends at the first connection after the state has gone.
        self.state = Arc::new(Mutex::new(State {
            script: Box::new(|_| Treatment::Pass),
            requests: Vec::new(),
            under_way: 0,
        }));
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn accept(listener: &TcpListener, state: &Weak<Mutex<State>>, server: u16) {
    for client in listener.incoming().flatten().take_while(|_| state.strong_count() > 0) {
        let state = Weak::clone(state);
        // A connection that fails is the client's matter.
        thread::spawn(move || serve(&client, &state, server).ok());
    }
}

/// Serves one request: the server closes each connection too.
fn serve(client: &TcpStream, state: &Weak<Mutex<State>>, server: u16) -> Result<()> {
    client.set_read_timeout(Some(SILENCE_MAX))?;
    client.set_write_timeout(Some(SILENCE_MAX))?;
    let mut reader = BufReader::new(client);
    let (request, head) = Request::read(&mut reader)?;
    let treatment = {
        let Some(state) = state.upgrade() else { return Ok(()) };
        let mut state = lock(&state);
        state.requests.push(request.clone());
        state.under_way += 1;
        (state.script)(&request)
    };
    let result = treat(&mut reader, &request, head, &treatment, server);
    if let Some(state) = state.upgrade() {
        lock(&state).under_way -= 1;
    }
    if matches!(treatment, Treatment::Hold | Treatment::HoldAnswer) {
        io::copy(&mut reader, &mut io::sink())?;
    }
    Ok(result?)
}

fn treat(
    reader: &mut BufReader<&TcpStream>,
    request: &Request,
    mut bytes: Vec<u8>,
    treatment: &Treatment,
    server: u16,
) -> io::Result<()> {
    let mut client = *reader.get_ref();
    let rate = if let Treatment::Slow(rate) = treatment { *rate } else { usize::MAX };
    let head = bytes.len();
    bytes.resize(head + request.length(), 0);
    for piece in bytes.split_at_mut(head).1.chunks_mut(rate / 10) {
        reader.read_exact(piece)?;
        pace(piece.len(), rate);
    }
    match treatment {
        Treatment::Pass | Treatment::Slow(_) => {
            forward(&bytes, server)?.chunks(rate / 10).try_for_each(|piece| {
                pace(piece.len(), rate);
                client.write_all(piece)
            })
        }
        Treatment::LoseRequest | Treatment::Hold => Ok(()),
        Treatment::LoseAnswer | Treatment::HoldAnswer => forward(&bytes, server).map(drop),
        Treatment::CutAnswer => forward(&bytes, server)
            .and_then(|answer| client.write_all(answer.split_at(answer.len() / 2).0)),
        Treatment::Repeat(delay) => {
            client.write_all(&forward(&bytes, server)?)?;
            client.shutdown(std::net::Shutdown::Write)?;
            wait(*delay);
            forward(&bytes, server).map(drop)
        }
        Treatment::Answer(answer) => client.write_all(&answer.bytes(&request.method)),
    }
}

fn forward(request: &[u8], server: u16) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, server))?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;
    stream.write_all(request)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}

fn pace(bytes: usize, rate: usize) {
    wait(Duration::from_secs_f64(bytes as f64 / rate as f64));
}

fn wait(time: Duration) {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        thread::park_timeout(left);
    }
}
