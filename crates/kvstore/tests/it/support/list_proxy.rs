//! An HTTP proxy that counts writes, and injects faults into lists of calls.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use kvstore_testkit::{Proxy, TrafficDirection, TrafficFlow};

use super::running::ServerProcess;

/// What happens to a list of calls.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ListFault {
    None,
    /// Every list gets this status from the proxy.
    Blocked(u16),
    /// The connection of every list is closed.
    Reset,
    /// The first list that has calls gets this status from the proxy.
    RejectedOnce(u16),
    /// The server runs the first list that has calls, but its response is lost.
    LostOnce,
}

#[derive(Default)]
struct Counts {
    posts: AtomicUsize,
    lists: AtomicUsize,
}

pub(crate) struct ListProxy {
    /// Delays the responses, so that concurrent writes overlap however fast the server is.
    network: Proxy,
    counts: Arc<Counts>,
}

impl ListProxy {
    pub(crate) fn start(server: &ServerProcess, fault: ListFault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let network = Proxy::start(port).expect("a proxy");
        network.set(TrafficDirection::ToClient, TrafficFlow::Latency(Duration::from_millis(100)));

        let counts = Arc::new(Counts::default());
        let relay = Relay { server: server.address().into(), fault, counts: Arc::clone(&counts) };
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let relay = relay.clone();
                std::thread::spawn(move || relay.serve(client));
            }
        });
        Self { network, counts }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.network.port())
    }

    /// Returns the number of `POST` requests, including the lists.
    pub(crate) fn posts(&self) -> usize {
        self.counts.posts.load(Ordering::Relaxed)
    }

    /// Returns the number of lists that had calls.
    pub(crate) fn lists(&self) -> usize {
        self.counts.lists.load(Ordering::Relaxed)
    }
}

#[derive(Clone)]
struct Relay {
    server: String,
    fault: ListFault,
    counts: Arc<Counts>,
}

impl Relay {
    /// Serves one request, and closes the connection.
    fn serve(&self, mut client: TcpStream) -> Option<()> {
        let (head, body) = read_request(&client)?;
        if head.starts_with("POST") {
            self.counts.posts.fetch_add(1, Ordering::Relaxed);
        }

        let is_list = head.starts_with("POST /kv-store/v1/calls/");
        let has_calls = is_list && body != br#"{"calls":[]}"#;
        let is_first = has_calls && self.counts.lists.fetch_add(1, Ordering::Relaxed) == 0;

        let response = match self.fault {
            ListFault::Blocked(status) if is_list => error_page(status),
            ListFault::Reset if is_list => Vec::new(),
            ListFault::RejectedOnce(status) if is_first => error_page(status),
            ListFault::LostOnce if is_first => self.forward(&head, &body).map(|_| Vec::new())?,
            _ => self.forward(&head, &body)?,
        };
        client.write_all(&response).ok()
    }

    fn forward(&self, head: &str, body: &[u8]) -> Option<Vec<u8>> {
        let mut server = TcpStream::connect(&self.server).ok()?;
        server.write_all(&[head.as_bytes(), b"Connection: close\r\n\r\n", body].concat()).ok()?;

        let mut response = Vec::new();
        server.read_to_end(&mut response).ok()?;
        Some(response)
    }
}

/// Returns the head of a request without its empty line, and the body.
pub(crate) fn read_request(stream: &TcpStream) -> Option<(String, Vec<u8>)> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    let mut length = 0;
    for line in (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
        if let Some(digits) = line.to_lowercase().strip_prefix("content-length: ") {
            length = digits.parse().ok()?;
        }
        head.push_str(&line);
        head.push_str("\r\n");
    }

    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some((head, body))
}

fn error_page(status: u16) -> Vec<u8> {
    format!("HTTP/1.1 {status} Proxy\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").into()
}
