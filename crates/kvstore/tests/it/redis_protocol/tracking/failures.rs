//! No cached entry stays stale through failovers, partitions and a stalled database.

use std::{collections::HashMap, io, sync::Mutex, thread};

use kvstore_testkit::{PostgresServer, Proxy, TrafficFlow};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::caching_client::{CachingClient, EVERYTHING};
use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    collections::with_workers,
    resp_client::{LISTEN, RespClient, port},
    running::{PRODUCTION_LIMITS, ServerProcess, eventually, kvstore},
};

const KEYS: usize = 200;
const ROUNDS: usize = 5;
const WRITERS: usize = 10;
const WRITES_PER_ROUND: usize = 2_000;

/// A client with a cache, which it empties when it loses its connection.
struct Application {
    port: u16,
    options: &'static str,
    client: Option<CachingClient>,
    cache: HashMap<String, String>,
    random: StdRng,
}

impl Application {
    fn read_random_key(&mut self) {
        let key = format!("k{}", self.random.random_range(0..KEYS));
        if self.try_read(key).is_err() {
            self.disconnect();
        }
    }

    fn try_read(&mut self, key: String) -> io::Result<()> {
        if self.client.is_none() {
            let mut wire = connect(self.port)?;
            let replies =
                wire.try_query(&format!("HELLO 3; CLIENT TRACKING ON{}", self.options))?;
            if !replies.ends_with("+OK") {
                return Err(io::Error::other(replies));
            }
            self.client = Some(CachingClient { wire, invalidated: Vec::new() });
        }

        let value = self.client.as_mut().expect("a client").try_query(&format!("GET {key}"))?;
        self.apply_invalidations();
        if !value.starts_with('-') {
            self.cache.insert(key, value);
        }
        Ok(())
    }

    /// Handles the messages that have arrived, without sending anything.
    fn listen(&mut self) {
        while let Some(client) = &mut self.client
            && client.wire.has_reply()
        {
            if client.receive().is_err() {
                self.disconnect();
            }
        }
        self.apply_invalidations();
    }

    fn apply_invalidations(&mut self) {
        for name in self.client.iter_mut().flat_map(|client| client.invalidated.drain(..)) {
            if name == EVERYTHING {
                self.cache.clear();
            }
            self.cache.remove(&name);
        }
    }

    fn disconnect(&mut self) {
        self.client = None;
        self.cache.clear();
    }
}

fn connect(port: u16) -> io::Result<RespClient> {
    std::net::TcpStream::connect(("127.0.0.1", port)).map(RespClient::from_socket)
}

/// Repeats a command until one of the nodes accepts it.
fn query_until_success(wire: &mut Option<RespClient>, ports: &[u16], command: &str) -> String {
    let mut reply = String::new();
    let mut ports = ports.iter().cycle();
    eventually(command, || {
        if wire.is_none() {
            *wire = connect(*ports.next().expect("a port")).ok();
        }
        match wire.as_mut().map(|wire| wire.try_query(command)) {
            Some(Ok(success)) if !success.starts_with('-') => reply = success,
            _ => *wire = None,
        }
        wire.is_some()
    });
    reply
}

fn write_randomly(ports: &[u16], seed: u64, count: usize) {
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                let mut random = StdRng::seed_from_u64(seed * 100 + writer as u64);
                let mut wire = None;
                for _ in 0..count / WRITERS {
                    let key = random.random_range(0..KEYS);
                    let command = match random.random_range(0..10) {
                        0 => format!("DEL k{key}"),
                        1 => format!("SET k{key} {} PX 30", random.random::<u32>()),
                        2..5 => format!("INCR k{key}"),
                        _ => format!("SET k{key} {}", random.random::<u32>()),
                    };
                    query_until_success(&mut wire, ports, &command);
                }
            });
        }
    });
}

/// Waits until no cache has a stale entry, and returns the number of entries that are left.
fn assert_caches_become_current(applications: &mut [Application], ports: &[u16]) -> usize {
    let mut wire = None;
    eventually("no entry is stale", || {
        applications.iter_mut().all(|application| {
            application.listen();
            application.cache.iter().all(|(key, value)| {
                query_until_success(&mut wire, ports, &format!("GET {key}")) == *value
            })
        })
    });
    applications.iter().map(|application| application.cache.len()).sum()
}

#[test]
fn no_entry_stays_stale_after_random_writes_with_failovers() {
    let mut cluster = TestCluster::with_failovers(3).with_faults();
    cluster.set("KVSTORE_TIME_LIMITS", "production");
    let listeners = ALL.map(|_| crate::support::running::free_address());
    for node in ALL {
        cluster.start_with(node, &["--redis-listen", &listeners[node]]);
    }
    cluster.wait_until_serving(&ALL).expect("the nodes serve reads");
    let ports = ALL.map(|node| port(cluster.server(node)));

    let mut applications = Vec::new();
    for (port, options) in ports.iter().flat_map(|port| [(*port, ""), (*port, " BCAST")]) {
        let random = StdRng::seed_from_u64(applications.len() as u64);
        applications.push(Application {
            port,
            options,
            client: None,
            cache: HashMap::new(),
            random,
        });
    }

    let mut entries_checked = 0;
    for round in 0..ROUNDS as u64 {
        let [leader, follower, _] = cluster.roles();
        let victim = if round == 2 { follower } else { leader };
        let is_killed = round % 2 == 1;
        let survivors = Vec::from_iter(cluster.all_except(&[victim]).iter().map(|n| ports[*n]));

        // The victim's clients stop reading before the fault, so only the server can correct them.
        let is_faulty = Mutex::new(false);
        let readers = applications.iter_mut().map(|application| {
            let is_faulty = &is_faulty;
            move || {
                if application.port != ports[victim] || !*is_faulty.lock().expect("a lock") {
                    application.read_random_key();
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "this leaves CPU time for the writers"
                )]
                thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        with_workers(readers, || {
            write_randomly(&ports, 2 * round, WRITES_PER_ROUND / 2);
            *is_faulty.lock().expect("a lock") = true;
            if is_killed {
                cluster.kill(victim)
            } else {
                cluster.isolate(victim)
            }
            write_randomly(&survivors, 2 * round + 1, WRITES_PER_ROUND / 2);
        });
        entries_checked += assert_caches_become_current(&mut applications, &survivors);

        cluster.heal_network();
        if is_killed {
            cluster.start_with(victim, &["--redis-listen", &listeners[victim]]);
        }
        cluster.wait_until_serving(&ALL).expect("the nodes serve reads");
    }
    assert!(entries_checked > 0, "empty caches prove nothing");
}

#[test]
fn stalled_feed_empties_the_caches_until_it_recovers() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let proxy = Proxy::start(postgres.port()).expect("a proxy");
    let url = url.replace(&format!(":{}/", postgres.port()), &format!(":{}/", proxy.port()));
    let serve = ["serve", "--listen", "127.0.0.1:0", "--storage", "postgres", "--database-url"];
    let arguments = [&serve[..], &[&url], &LISTEN, &PRODUCTION_LIMITS].concat();
    let node = ServerProcess::start_command(kvstore(&arguments));

    let mut client = CachingClient::connect(&node, "");
    let mut listener = CachingClient::connect(&node, "BCAST");
    client.query("GET k");
    proxy.set_both(TrafficFlow::Hold);
    client.wait_for(EVERYTHING);
    // Other connections may fill this client's cache, so it is emptied repeatedly.
    listener.wait_for(EVERYTHING);
    listener.wait_for(EVERYTHING);

    proxy.heal();
    let mut writer = RespClient::connect(&node);
    eventually("keys are tracked again", || {
        client.try_query("GET k").expect("a reply");
        writer.query("INFO stats").contains("tracking_total_keys:1\r")
    });
    client.query("PING");
    client.invalidated.clear();
    eventually("a write succeeds", || writer.query("SET k 1") == "+OK");
    while client.invalidated.is_empty() {
        assert_eq!(client.receive().expect("an invalidation"), None);
    }
}
