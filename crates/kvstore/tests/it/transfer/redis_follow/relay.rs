//! A proxy to Redis that lets a test act at an exact point of an import.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use crate::support::resp_client::RespClient;

/// The import reads a stream's metadata after the values of all keys on its page.
pub(super) const AFTER_COPY: &str = "XINFO";
pub(super) const BEFORE_COPY: &str = "SCAN";

type Trap = (&'static str, Box<dyn FnOnce(&mut RespClient) + Send>);

pub(super) struct Relay {
    pub(super) port: u16,
    trap: Arc<Mutex<Option<Trap>>>,
}

impl Relay {
    pub(super) fn start(redis_port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let relay = Self {
            port: listener.local_addr().expect("the port is bound").port(),
            trap: Arc::default(),
        };
        let trap = Arc::clone(&relay.trap);

        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let redis = TcpStream::connect(("127.0.0.1", redis_port)).expect("Redis runs");
                let [mut from, mut to] =
                    [&redis, &client].map(|end| end.try_clone().expect("the socket is open"));
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    to.shutdown(Shutdown::Both)
                });
                let trap = Arc::clone(&trap);
                thread::spawn(move || forward_commands(client, redis, redis_port, &trap));
            }
        });
        relay
    }

    /// Runs `action` on Redis before the next `command` reaches it.
    pub(super) fn before(
        &self,
        command: &'static str,
        action: impl FnOnce(&mut RespClient) + Send + 'static,
    ) {
        *self.trap.lock().expect("no action has failed") = Some((command, Box::new(action)));
    }

    pub(super) fn has_acted(&self) -> bool {
        self.trap.lock().is_ok_and(|trap| trap.is_none())
    }
}

fn forward_commands(
    mut client: TcpStream,
    mut redis: TcpStream,
    redis_port: u16,
    trap: &Mutex<Option<Trap>>,
) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = client.read(&mut buffer)?;
        if length == 0 {
            return redis.shutdown(Shutdown::Both);
        }

        let (received, _) = buffer.split_at(length);
        let text = String::from_utf8_lossy(received);
        // The lock is held during the action, so that a failed action poisons it.
        let mut trap = trap.lock().expect("no action has failed");
        if let Some((_, action)) = trap.take_if(|(command, _)| text.contains(*command)) {
            action(&mut RespClient::connect_to_port(redis_port));
        }
        drop(trap);
        redis.write_all(received)?;
    }
}
