//! A mock server that sends scripted responses in order and records the requests.

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

/// How the server handles one request.
#[derive(Clone)]
pub(crate) enum ScriptStep {
    /// Sends this status line, these headers and this body.
    Respond { head: String, body: String },
    /// Reads the request and closes the connection without responding.
    Close,
}

pub(crate) fn response(status: &str, headers: &[&str], body: &str) -> ScriptStep {
    let mut head =
        format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n", body.len());
    for header in headers {
        head.push_str(header);
        head.push_str("\r\n");
    }
    ScriptStep::Respond { head: head + "\r\n", body: body.into() }
}

pub(crate) fn problem(status: u16, more: &str) -> ScriptStep {
    let body = format!(
        r#"{{"type":"about:blank","title":"t","status":{status},"detail":"said so"{more}}}"#
    );
    response(&format!("{status} X"), &["Content-Type: application/problem+json"], &body)
}

/// Serves each step on a separate connection. The returned task yields the headers of all requests.
pub(crate) async fn serve(steps: Vec<ScriptStep>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let served = tokio::spawn(async move {
        let mut requests = Vec::new();
        for step in steps {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            requests.push(read_request(&mut stream).await);
            if let ScriptStep::Respond { head, body } = step {
                stream.write_all(head.as_bytes()).await.expect("the headers should be sent");
                stream.write_all(body.as_bytes()).await.expect("the body should be sent");
            }
        }
        requests
    });
    (url, served)
}

async fn read_request(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    loop {
        let read = stream.read_buf(&mut bytes).await.expect("a request");
        let text = String::from_utf8_lossy(&bytes).to_ascii_lowercase();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "))
                .map_or(0, |text| text.parse().expect("a length"));
            if body.len() >= length || read == 0 {
                return head.to_owned();
            }
        }
        assert!(read > 0, "the request ended in the middle of its headers");
    }
}
