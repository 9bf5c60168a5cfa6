//! The memory of idle connections, which pools keep for hours.

use std::net::TcpStream;

use rustix::process::{Resource, getrlimit, setrlimit};

use super::wire::{RespClient, encode, port, split_command, start};

const WARMUP_CONNECTIONS: u64 = 500;
const CONNECTIONS: u64 = 10_000;
const BYTES_MAX: u64 = 2_000;

#[test]
fn ten_thousand_idle_connections_take_under_2_kb_each() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("a limit of open files");
    let (server, _dir) = start(&["--max-connections", "11000", "--memory-mb", "1024"]);
    let port = port(&server);
    // The first ones pay for what all share.
    let first = connect(port, WARMUP_CONNECTIONS);
    let before = server.memory_kib("RssAnon:");
    let idle = connect(port, CONNECTIONS);
    let bytes_per_connection =
        server.memory_kib("RssAnon:").saturating_sub(before) * 1_024 / CONNECTIONS;
    let clients = RespClient::connect_to_port(port).query("INFO clients");
    let all = format!("connected_clients:{}\r", first.len() + idle.len() + 1);
    assert!(clients.contains(&all), "{clients}; is the hard limit of open files below 15,000?");
    assert!(bytes_per_connection < BYTES_MAX, "{bytes_per_connection} bytes a connection");
    // The server closes first, so that the ports of this side are free at once.
    server.stop();
}

/// Connections that have had a client's handshake and a read. A hundred at a time, since each wait is long on a loaded machine.
fn connect(port: u16, count: u64) -> Vec<TcpStream> {
    let (commands, mut sockets) = (
        encode(&["CLIENT SETINFO lib-name redis-py", "SELECT 1", "GET k"].map(split_command)),
        Vec::new(),
    );
    for _ in 0..count / 100 {
        let mut wires: Vec<RespClient> =
            (0..100).map(|_| RespClient::connect_to_port(port)).collect();
        wires.iter_mut().for_each(|wire| wire.send(&commands).expect("sent"));
        wires.iter_mut().for_each(|wire| {
            assert_eq!([wire.next(), wire.next(), wire.next()], ["+OK", "+OK", "nil"])
        });
        sockets.extend(wires.into_iter().map(RespClient::into_socket));
    }
    sockets
}
