//! A load that notices every lost write and stale read. Each client increments its own key on one
//! node, and then reads it on another, either by name or in a listing.

use std::sync::{
    Mutex,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use crate::support::{
    collections::{succeed, with_workers},
    resp_client::RespClient,
    running::{ServerProcess, eventually},
};

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) lost_writes: AtomicUsize,
    pub(super) stale_reads: AtomicUsize,
    pub(super) stale_listings: AtomicUsize,
    /// Values that are higher than the writes can explain.
    pub(super) repeated_writes: AtomicUsize,
    pub(super) errors: AtomicUsize,
    /// The errors that report a fault instead of a request that may be repeated.
    pub(super) faults: Mutex<Vec<String>>,
    /// For each key, the number of writes that were acknowledged and then read.
    rounds: Vec<AtomicUsize>,
}

impl Tally {
    /// Waits until every client has made further progress.
    pub(super) fn await_progress(&self) {
        for rounds in &self.rounds {
            let before = rounds.load(Relaxed);
            eventually("a client makes progress", || rounds.load(Relaxed) >= before + 3);
        }
    }

    pub(super) fn violations(&self) -> usize {
        [&self.lost_writes, &self.stale_reads, &self.stale_listings, &self.repeated_writes]
            .map(|count| count.load(Relaxed))
            .iter()
            .sum::<usize>()
            + self.faults.lock().expect("no panic").len()
    }
}

/// Runs `faults` under the load, which has made progress before and after it.
pub(super) fn under_load(
    nodes: [&ServerProcess; 2],
    keys: &[String],
    faults: impl FnOnce(&Tally),
) -> Tally {
    let rounds = keys.iter().map(|_| AtomicUsize::new(0)).collect();
    let tally = Tally { rounds, ..Tally::default() };
    let clients = keys.iter().enumerate().map(|(index, key)| {
        let mut counter = Counter {
            key,
            wires: nodes.map(RespClient::connect),
            lister: (index % 2 == 0).then_some(nodes[0]),
            lowest: 0,
            highest: 0,
            tally: &tally,
        };
        // The write of a key with a TTL is a transaction, whose `COMMIT` a test can delay.
        if index % 4 < 2 {
            succeed(&mut counter.wires[0], &format!("INCRBY {key} 0; EXPIRE {key} 9000"));
        }

        let rounds = &tally.rounds[index];
        move || {
            counter.wires.swap(0, 1);
            if counter.increment().and_then(|()| counter.read()).is_some() {
                rounds.fetch_add(1, Relaxed);
            }
        }
    });

    with_workers(clients, || {
        tally.await_progress();
        faults(&tally);
        tally.await_progress();
    });
    tally
}

struct Counter<'a> {
    key: &'a str,
    wires: [RespClient; 2],
    lister: Option<&'a ServerProcess>,
    /// The range of the stored value, which is wider than one after a write with an unknown outcome.
    lowest: u64,
    highest: u64,
    tally: &'a Tally,
}

impl Counter<'_> {
    fn increment(&mut self) -> Option<()> {
        let reply = self.wires[0].query(&format!("INCR {}", self.key));
        // Any other error promises that nothing was applied.
        if !reply.starts_with('-') || reply.starts_with("-UNKNOWN") {
            self.highest += 1;
        }

        let value = self.parse(&reply)?;
        self.check(value, self.lowest + 1, &self.tally.lost_writes);
        Some(())
    }

    fn read(&mut self) -> Option<()> {
        let reply = self.wires[1].query(&format!("GET {}", self.key));
        let value = self.parse(&reply)?;
        self.check(value, self.lowest, &self.tally.stale_reads);

        // A listing needs every worker and the coordinator, so it may fail more often.
        if let Some(node) = self.lister
            && let response = node.http_get(&format!("/kv-store/v1/kv/?start={}&limit=1", self.key))
            && let Some((_, rest)) = response.split_once(r#""value":"#)
        {
            let value = rest.split([',', '}']).next().and_then(|text| text.parse().ok());
            self.check(value.expect(&response), self.lowest, &self.tally.stale_listings);
        }
        Some(())
    }

    #[expect(clippy::disallowed_methods, reason = "a client pauses before it retries")]
    fn parse(&self, reply: &str) -> Option<u64> {
        if reply.starts_with('-') {
            self.tally.errors.fetch_add(1, Relaxed);
            if !reply.starts_with("-TRYAGAIN") && !reply.starts_with("-UNKNOWN") {
                self.tally.faults.lock().expect("no panic").push(reply.to_owned());
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
            return None;
        }
        Some(if reply == "nil" { 0 } else { reply.trim_start_matches(':').parse().expect(reply) })
    }

    fn check(&mut self, value: u64, lowest: u64, too_low: &AtomicUsize) {
        too_low.fetch_add(usize::from(value < lowest), Relaxed);
        self.tally.repeated_writes.fetch_add(usize::from(value > self.highest), Relaxed);

        // A write with an unknown outcome may still be applied later.
        self.highest = self.highest.max(value);
        self.lowest = value;
    }
}
