//! Tests what other clients, and a planned stop, do while bulk writes wait for a slow disk.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use kvstore_testkit::{Faults, http_status};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{
    collections::metric,
    resp_client::{LISTEN, RespClient, encode, split_command},
    running::{ServerProcess, eventually, kvstore},
};

/// Sends values that each need their own commit, and returns the connections.
pub(crate) fn start_backlog(server: &ServerProcess, count: usize) -> Vec<TcpStream> {
    let value = "v".repeat(2_200_000);
    let send = |number| {
        let request = format!(
            "PUT /kv-store/v1/kv/bulk{number}/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Prefer: return=minimal\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{value}",
            value.len()
        );
        let mut stream = server.connect();
        stream.write_all(request.as_bytes()).expect("an open connection");
        stream
    };
    (0..count).map(send).collect()
}

pub(crate) fn queued_writes(server: &ServerProcess) -> u64 {
    metric(server, "kvstore_committer_queue_batches")
}

/// Returns the status of each response, or `None` if there is no response.
pub(crate) fn statuses(backlog: Vec<TcpStream>) -> Vec<Option<u16>> {
    let read = |mut stream: TcpStream| {
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response);
        (!response.is_empty()).then(|| http_status(&response))
    };
    backlog.into_iter().map(read).collect()
}

fn start_with_faults(dir: &TempDir, arguments: &[&str]) -> (ServerProcess, Faults) {
    let faults = Faults::new(dir.path(), "node");
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(dir.path().join("data")).args(arguments);
    command.envs(faults.environment().expect("the fault library"));
    (ServerProcess::start_command(command), faults)
}

#[test]
fn planned_stop_rejects_the_writes_that_still_wait() {
    let dir = TempDir::new().expect("a directory");
    let (mut server, faults) = start_with_faults(&dir, &[]);

    faults.break_disk("stall");
    let backlog = start_backlog(&server, 6);
    eventually("all writes wait", || queued_writes(&server) == 6);
    server.signal(Signal::TERM);
    let statuses = statuses(backlog);
    faults.heal_disk();
    server.wait();

    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let rejected = assert_rejected_writes_are_missing(&server, &statuses);
    assert!(rejected >= 5, "at most one write has reached the disk: {statuses:?}");
}

/// The first write holds the lock of its key for as long as its sync stalls. The waits end after
/// three quarters of the drain, which is before any of them would time out.
#[test]
fn planned_stop_rejects_the_writes_that_wait_for_a_lock() {
    let dir = TempDir::new().expect("a directory");
    let (server, faults) =
        start_with_faults(&dir, &[&LISTEN[..], &["--drain-ms", "6000"]].concat());
    let mut holder = RespClient::connect(&server);
    let mut observer = RespClient::connect(&server);

    faults.break_disk("stall");
    holder.send(&encode(&[split_command("INCR key")])).expect("an open connection");
    eventually("the holder commits", || queued_writes(&server) == 1);

    let waiting = ["SET key 2", "DECR key", "RPUSH key job"].map(|command| {
        let mut wire = RespClient::connect(&server);
        wire.send(&encode(&[split_command(command)])).expect("an open connection");
        wire
    });
    // A connection that the server has not accepted yet is missing from the list.
    eventually("the writes wait", || {
        let clients = observer.query("CLIENT LIST");
        ["cmd=set", "cmd=decr", "cmd=rpush"].iter().all(|command| clients.contains(command))
    });
    server.signal(Signal::TERM);

    for mut wire in waiting {
        let reply = wire.next();
        assert!(reply.starts_with("-TRYAGAIN") && reply.contains("shutting_down"), "{reply}");
    }
}

/// Returns the number of rejected writes.
pub(crate) fn assert_rejected_writes_are_missing(
    server: &ServerProcess,
    statuses: &[Option<u16>],
) -> usize {
    let rejected = (0..).zip(statuses).filter(|(_, status)| **status == Some(503));
    let responses =
        rejected.map(|(number, _)| server.http_get(&format!("/kv-store/v1/kv/bulk{number}/")));
    let found: Vec<_> = responses.map(|response| http_status(&response)).collect();
    assert!(found.iter().all(|status| *status == 404), "{statuses:?}");
    found.len()
}
