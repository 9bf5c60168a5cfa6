//! Tests the memory use of idle connections, which client pools keep open for hours.

use std::net::TcpStream;

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::support::{
    resp_client::{RespClient, encode, port, split_command, start},
    running::eventually,
};

const WARMUP_CONNECTIONS: u64 = 500;
const CONNECTIONS: u64 = 10_000;
const BYTES_MAX: u64 = 2_000;

#[test]
fn ten_thousand_idle_connections_take_under_2_kb_each() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("the open file limit should be raised");
    let (server, _dir) = start(&["--max-connections", "11000", "--memory-mb", "1024"]);
    let port = port(&server);
    // The first connections trigger shared allocations, so exclude them from the measurement.
    let first = connect(port, WARMUP_CONNECTIONS);
    let before = server.memory_kib();
    let idle = connect(port, CONNECTIONS);
    let clients = RespClient::connect_to_port(port).query("INFO clients");
    let all = format!("connected_clients:{}\r", first.len() + idle.len() + 1);
    assert!(clients.contains(&all), "{clients}; is the hard limit of open files below 15,000?");
    eventually("the connections have returned their buffers", || {
        server.memory_kib().saturating_sub(before) * 1_024 / CONNECTIONS < BYTES_MAX
    });
    // Let the server close first, so that the client ports are freed immediately.
    server.stop();
}

/// Opens connections that have completed a client handshake and one read. It opens 100 at a time,
/// because each round trip is slow on a loaded machine.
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

#[test]
fn both_ports_use_tcp_keepalive() {
    let (server, _dir) = crate::support::resp_client::start(&[]);
    for socket in
        [server.connect(), crate::support::resp_client::RespClient::connect(&server).into_socket()]
    {
        let [client, server] =
            [socket.local_addr(), socket.peer_addr()].map(|at| at.expect("an address").port());
        // The fields are the two addresses, the state, the queues and the kind of the pending timer.
        let line = format!("0100007F:{server:04X} 0100007F:{client:04X} 01 00000000:00000000 02:");
        crate::support::running::eventually("the keepalive timer runs", || {
            std::fs::read_to_string("/proc/net/tcp").expect("the socket table").contains(&line)
        });
    }
}
