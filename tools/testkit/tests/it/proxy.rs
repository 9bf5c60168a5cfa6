//! Tests each fault of the TCP proxy from both the client and the server side.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use kvstore_testkit::{Proxy, TrafficDirection, TrafficFlow, wait_until};

/// The timeout for data that is expected to arrive.
const DEADLINE: Duration = Duration::from_secs(20);
/// How long to wait before concluding that no data arrives.
const IDLE_WAIT: Duration = Duration::from_millis(200);

/// Starts an echo server and returns a proxy to it.
fn echo() -> Proxy {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            thread::spawn(move || {
                let mut buffer = [0; 1024];
                while let Ok(read @ 1..) = stream.read(&mut buffer) {
                    let bytes = buffer.get(..read).expect("the bytes that were read");
                    if stream.write_all(bytes).is_err() {
                        return;
                    }
                }
                stream.write_all(b"bye").ok();
            });
        }
    });
    Proxy::start(port).expect("a proxy")
}

fn connect(proxy: &Proxy) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", proxy.port())).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    stream
}

fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).expect("the write succeeds");
}

#[track_caller]
fn assert_receives(stream: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    stream.read_exact(&mut received).expect("a response");
    assert_eq!(String::from_utf8_lossy(&received), text);
}

#[track_caller]
fn assert_receives_nothing(stream: &mut TcpStream) {
    stream.set_read_timeout(Some(IDLE_WAIT)).expect("a timeout");
    let received = stream.read(&mut [0; 16]).expect_err("no data should arrive").kind();
    assert!(
        matches!(received, std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut),
        "{received:?}"
    );
    stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
}

/// Asserts that the connection was closed or reset.
#[track_caller]
fn assert_closed(stream: &mut TcpStream) {
    let read = stream.read(&mut [0; 16]);
    assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    assert!(
        !matches!(&read, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock),
        "the connection is idle but still open"
    );
}

#[test]
fn data_and_end_of_stream_are_forwarded() {
    let proxy = echo();
    let mut stream = connect(&proxy);
    send(&mut stream, "hello");
    assert_receives(&mut stream, "hello");
    stream.shutdown(Shutdown::Write).expect("the shutdown succeeds");
    assert_receives(&mut stream, "bye");
    assert_closed(&mut stream);
    assert_eq!(proxy.accepted(), 1);
    wait_until("the connection to close", DEADLINE, || Ok(proxy.open_connections() == 0))
        .expect("the connection closes");
}

#[test]
fn cut_closes_open_connections_and_accepts_new_ones() {
    let proxy = echo();
    let mut stream = connect(&proxy);
    send(&mut stream, "1");
    assert_receives(&mut stream, "1");
    proxy.cut();
    assert_closed(&mut stream);
    let mut stream = connect(&proxy);
    send(&mut stream, "2");
    assert_receives(&mut stream, "2");
}

#[test]
fn refusing_proxy_closes_every_connection_until_healed() {
    let proxy = echo();
    proxy.refuse();
    assert_closed(&mut connect(&proxy));
    assert_closed(&mut connect(&proxy));
    proxy.heal();
    let mut stream = connect(&proxy);
    send(&mut stream, "1");
    assert_receives(&mut stream, "1");
}

#[test]
fn held_data_arrives_after_healing() {
    for direction in [TrafficDirection::ToServer, TrafficDirection::ToClient] {
        let proxy = echo();
        let mut stream = connect(&proxy);
        proxy.set(direction, TrafficFlow::Hold);
        send(&mut stream, "1");
        assert_receives_nothing(&mut stream);
        proxy.heal();
        assert_receives(&mut stream, "1");
    }
}

#[test]
fn delayed_data_arrives_after_the_delay() {
    let proxy = echo();
    let mut stream = connect(&proxy);
    proxy.set_both(TrafficFlow::Delay(IDLE_WAIT));
    let started = Instant::now();
    send(&mut stream, "1");
    assert_receives(&mut stream, "1");
    assert!(
        started.elapsed() >= IDLE_WAIT * 2,
        "the data arrived after only {:?}",
        started.elapsed()
    );
}

#[test]
fn response_can_be_lost_after_the_request_arrives() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let proxy = Proxy::start(listener.local_addr().expect("an address").port()).expect("a proxy");
    let mut client = connect(&proxy);
    let (mut server, _) = listener.accept().expect("a connection");
    proxy.set(TrafficDirection::ToClient, TrafficFlow::CutAtNext);
    send(&mut client, "do it");
    assert_receives(&mut server, "do it");
    send(&mut server, "done");
    assert_closed(&mut client);
    server.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    assert_closed(&mut server);
}

#[test]
fn half_close_leaves_the_other_direction_open() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let proxy = Proxy::start(listener.local_addr().expect("an address").port()).expect("a proxy");
    let mut client = connect(&proxy);
    let (mut server, _) = listener.accept().expect("a connection");
    send(&mut client, "1");
    assert_receives(&mut server, "1");
    proxy.half_close(TrafficDirection::ToServer);
    server.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    assert_closed(&mut server);
    send(&mut server, "still here");
    assert_receives(&mut client, "still here");
}

#[test]
fn holding_one_client_does_not_affect_others() {
    let proxy = echo();
    let mut stream = connect(&proxy);
    proxy.hold_client([127, 0, 1, 1].into());
    send(&mut stream, "another client is held");
    assert_receives(&mut stream, "another client is held");
    proxy.hold_client([127, 0, 0, 1].into());
    send(&mut stream, "late");
    assert_receives_nothing(&mut stream);
    proxy.heal();
    assert_receives(&mut stream, "late");
}

#[tokio::test]
async fn reset_loses_the_reply_of_only_one_connection() {
    let proxy = echo();
    let (mut first, mut second) = (connect(&proxy), connect(&proxy));
    let request = async { send(&mut first, "lost") };
    let (reset, ()) = tokio::join!(biased; proxy.reset_one(Duration::from_millis(10)), request);
    reset.expect("a reset");
    assert_closed(&mut first);
    send(&mut second, "kept");
    assert_receives(&mut second, "kept");
}
