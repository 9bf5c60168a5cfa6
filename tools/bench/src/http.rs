//! An HTTP/1.1 client with one connection to loopback, for setup and checks. It has no connection
//! pool and no retries.

use std::{
    future::{Future, poll_fn},
    net::Ipv4Addr,
    pin::{Pin, pin},
    task::Poll,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{Connection, SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// One keep-alive connection.
pub(crate) struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    /// Polled by the task that waits for the response, because a separate task would add two
    /// context switches per request.
    connection: Connection<TokioIo<TcpStream>, Full<Bytes>>,
    host: String,
}

/// A response with its complete body.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

impl HttpClient {
    /// Connects to a port on loopback.
    pub(crate) async fn connect(port: u16) -> Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        Ok(Self { sender, connection, host: format!("127.0.0.1:{port}") })
    }

    /// Builds a request with a JSON body, or without a body if `body` is empty.
    pub(crate) fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Request<Full<Bytes>>> {
        let mut request =
            Request::builder().method(method).uri(path).header(header::HOST, &self.host);
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        Ok(request.body(Full::new(body))?)
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn send(&mut self, request: Request<Full<Bytes>>) -> Result<HttpResponse> {
        let Self { sender, connection, .. } = self;
        let exchange = async {
            sender.ready().await?;
            let response = sender.send_request(request).await?;
            let status = response.status();
            let body = response.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>(HttpResponse { status, body })
        };
        let driven = drive(Pin::new(connection), exchange);
        Ok(tokio::time::timeout(REQUEST_TIMEOUT, driven)
            .await
            .with_context(|| format!("no response within {REQUEST_TIMEOUT:?}"))??)
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<HttpResponse> {
        let request = self.request(Method::GET, path, Bytes::new())?;
        self.send(request).await
    }

    /// Sends a POST with a JSON body and parses the JSON response. A status other than 2xx is an
    /// error.
    pub(crate) async fn post_json<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: String,
    ) -> Result<T> {
        let request = self.request(Method::POST, path, Bytes::from(body))?;
        self.send(request).await?.json()
    }

    /// Sends a GET and parses the JSON response. A status other than 2xx is an error.
    pub(crate) async fn get_json<T: DeserializeOwned>(&mut self, path: &str) -> Result<T> {
        self.get(path).await?.json()
    }
}

/// Polls `exchange`, which sends a request and reads the response, together with the connection
/// that performs the I/O.
async fn drive<T>(
    mut connection: Pin<&mut Connection<TokioIo<TcpStream>, Full<Bytes>>>,
    exchange: impl Future<Output = Result<T, hyper::Error>>,
) -> Result<T, hyper::Error> {
    let mut exchange = pin!(exchange);
    let mut is_open = true;
    poll_fn(|cx| {
        // Poll the exchange first, so that the connection has a request to send. It is polled again
        // afterward to pick up the response.
        if let Poll::Ready(result) = exchange.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        // If the connection fails, the exchange reports the error.
        is_open = is_open && connection.as_mut().poll(cx).is_pending();
        exchange.as_mut().poll(cx)
    })
    .await
}

impl HttpResponse {
    /// Parses the body as JSON. A status other than 2xx is an error that contains the start of the
    /// body.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        if !self.status.is_success() {
            bail!("the server returned {}: {}", self.status, self.body_excerpt());
        }
        serde_json::from_slice(&self.body)
            .with_context(|| format!("unexpected response: {}", self.body_excerpt()))
    }

    fn body_excerpt(&self) -> String {
        String::from_utf8_lossy(&self.body).chars().take(300).collect()
    }
}
