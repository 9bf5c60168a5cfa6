//! Tests which clients the server disconnects, and that it logs and counts them.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Instant,
};

use crate::support::{
    collections::{metric, succeed},
    resp_client::{RespClient, start},
    running::{ServerProcess, eventually},
};

fn dropped(server: &ServerProcess, reason: &str) -> u64 {
    metric(server, &format!("kvstore_connections_dropped_total{{reason=\"{reason}\"}}"))
}

#[track_caller]
fn assert_reported(server: &ServerProcess, reason: &str, client: &TcpStream) {
    let address = format!("\"{}\"", client.local_addr().expect("an address"));
    eventually(reason, || {
        server.log().lines().any(|line| line.contains(&address) && line.contains(reason))
    });
    assert!(dropped(server, reason) > 0, "{reason}");
}

fn send(mut stream: TcpStream, request: &str) -> TcpStream {
    stream.write_all(request.as_bytes()).expect("an open connection");
    stream
}

/// Requests the key `large` on both ports, without reading the responses.
fn request_large_value(server: &ServerProcess) -> [TcpStream; 2] {
    let get = "GET /kv-store/v1/kv/large/?raw=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
    [send(server.connect(), get), send(RespClient::connect(server).into_socket(), "GET large\r\n")]
}

/// The stopped readers start last, so their end shows that the others have outlived the timeout.
#[test]
fn slow_readers_and_paused_subscribers_outlive_the_send_timeout() {
    const VALUE_BYTES: usize = 12_000_000;
    const BYTES_PER_SECOND: usize = 20_000;
    const MESSAGES: usize = 280;
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, &format!("SETRANGE large {VALUE_BYTES} x"));

    let mut subscriber = RespClient::connect(&server);
    subscriber.query("SUBSCRIBE news");
    let message = "m".repeat(100_000);
    for _ in 0..MESSAGES {
        succeed(&mut wire, &format!("PUBLISH news {message}"));
    }

    let mut slow = request_large_value(&server);
    let mut read_bytes = 0;
    let mut read_up_to = |total_bytes: usize| {
        let mut buffer = vec![0; total_bytes - read_bytes];
        for stream in &mut slow {
            stream.read_exact(&mut buffer).expect("the slow reader should stay connected");
        }
        read_bytes = total_bytes;
    };
    read_up_to(BYTES_PER_SECOND);

    let stopped = request_large_value(&server);
    let started = Instant::now();
    eventually("the stopped readers are disconnected", || {
        read_up_to((started.elapsed().as_secs() as usize + 1) * BYTES_PER_SECOND);
        metric(&server, "kvstore_connections") <= 5
    });

    read_up_to(VALUE_BYTES);
    for _ in 0..MESSAGES {
        assert!(subscriber.next() == format!("[message news {message}]"));
    }
    for client in &stopped {
        assert_reported(&server, "send_timeout", client);
    }
    assert_eq!(dropped(&server, "send_timeout"), 2);
}

#[test]
fn each_disconnect_is_reported_with_its_reason() {
    let (server, _dir) = start(&["--memory-mb", "64", "--max-connections", "20"]);
    let redis = || RespClient::connect(&server);

    let malformed = [send(server.connect(), "\x01\r\n\r\n"), send(redis().into_socket(), "*x\r\n")];
    for client in &malformed {
        assert_reported(&server, "protocol_error", client);
    }

    let mut subscriber = redis();
    subscriber.query("SUBSCRIBE news");
    let mut wire = redis();
    eventually("the subscriber is dropped", || {
        succeed(&mut wire, &format!("PUBLISH news {}", "m".repeat(1_000_000)));
        dropped(&server, "subscriber_backlog") == 1
    });
    assert_reported(&server, "subscriber_backlog", &subscriber.into_socket());

    let mut victim = redis();
    succeed(&mut wire, &format!("CLIENT KILL ID {}", victim.query("CLIENT ID").replace(':', "")));
    eventually("the kill is counted", || dropped(&server, "killed") == 1);

    let _newcomers = [(); 25].map(|()| server.connect());
    assert_reported(&server, "connection_limit", &wire.into_socket());
}
