//! Tests schema migrations while nodes of an earlier binary are running. `make test-upgrade` builds
//! that binary and runs these tests.

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use super::changes::keys;
use crate::{
    server::changes::{changes, cursor},
    support::{
        backend::TestDatabase,
        resp_client::LISTEN,
        running::{DEADLINE, ServerProcess, eventually, expect_exit, put},
    },
};

const WRITERS_PER_NODE: usize = 3;
/// The minimum number of writes that each writer completes in each phase of the upgrade.
const WRITES_PER_PHASE: usize = 200;

/// A thread that writes the keys `PREFIX0`, `PREFIX1` and so on, one at a time. It never retries,
/// and panics if a write fails.
struct BackgroundWriter {
    prefix: String,
    acknowledged: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl BackgroundWriter {
    fn start(node: &ServerProcess, prefix: String, stop: Arc<AtomicBool>) -> Self {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let thread = thread::spawn({
            let address = node.address().to_owned();
            let (prefix, acknowledged) = (prefix.clone(), Arc::clone(&acknowledged));
            move || {
                while !stop.load(Ordering::SeqCst) {
                    let key = format!("{prefix}{}", acknowledged.load(Ordering::SeqCst));
                    assert!(put(&address, &key, b"v", DEADLINE), "the write of {key} failed");
                    acknowledged.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        Self { prefix, acknowledged, thread }
    }

    fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::SeqCst)
    }
}

/// Calls `meanwhile` repeatedly until every writer has completed the writes of one phase.
fn wait_for_writes(writers: &[BackgroundWriter], mut meanwhile: impl FnMut()) {
    let targets: Vec<_> =
        writers.iter().map(|writer| writer.acknowledged() + WRITES_PER_PHASE).collect();
    eventually("the writers make progress", || {
        assert!(writers.iter().all(|writer| !writer.thread.is_finished()), "a write failed");
        meanwhile();
        writers.iter().zip(&targets).all(|(writer, target)| writer.acknowledged() >= *target)
    });
}

#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(super) fn earlier_binary() -> Command {
    let earlier = std::env::var_os("KVSTORE_TEST_EARLIER_BINARY").expect("run `make test-upgrade`");
    let mut command = Command::new(earlier);
    command.env_clear();
    command
}

pub(crate) fn serve_earlier(url: &str) -> Command {
    let mut command = earlier_binary();
    command.args(["serve", "--storage", "postgres", "--listen", "127.0.0.1:0"]);
    command.args(["--database-url", url]).args(LISTEN);
    command
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn nodes_of_the_previous_release_keep_writing_during_the_upgrade() {
    let database = TestDatabase::create();
    let start_earlier = |url: &str| ServerProcess::start_command(serve_earlier(url));
    // The first node creates the earlier schema. The role of the second node has no privileges on
    // the tables that the migration adds.
    let earlier_nodes =
        [start_earlier(&database.url), start_earlier(&database.create_role("earlier_node"))];
    let stop = Arc::new(AtomicBool::new(false));
    let nodes = earlier_nodes.iter().cycle().take(WRITERS_PER_NODE * earlier_nodes.len());
    let writers: Vec<_> = nodes
        .enumerate()
        .map(|(number, node)| {
            BackgroundWriter::start(node, format!("w{number}-"), Arc::clone(&stop))
        })
        .collect();
    wait_for_writes(&writers, || {});

    expect_exit(&database.migrate(&[]), 0);
    wait_for_writes(&writers, || {});
    let new_node = database.start_node(&["--migrate", "check"]);
    let mut position = cursor(&changes(&new_node, ""));
    // Each writer may have had one write in flight when the cursor was obtained. That write may or
    // may not appear in the feed, but every later write must appear.
    let first_after_cursor: Vec<_> =
        writers.iter().map(|writer| writer.acknowledged() + 1).collect();
    let mut seen = Vec::new();
    let mut read_page = || {
        // A larger page would be chunked, which `changes` cannot read.
        let query = format!("cursor={position}&keys_only=true&wait=1&limit=200");
        let page = changes(&new_node, &query);
        position = cursor(&page);
        seen.extend(keys(&page));
        seen.last().is_some_and(|key| key == "last")
    };
    wait_for_writes(&writers, || _ = read_page());

    stop.store(true, Ordering::SeqCst);
    let totals = writers.into_iter().map(|BackgroundWriter { prefix, acknowledged, thread }| {
        thread.join().expect("no write fails");
        (prefix, acknowledged.load(Ordering::SeqCst))
    });
    let totals: Vec<_> = totals.collect();
    assert!(put(earlier_nodes[1].address(), "last", b"v", DEADLINE));
    eventually("the watcher has received the last write", read_page);
    for ((prefix, total), first) in totals.into_iter().zip(first_after_cursor) {
        let numbers: Vec<usize> =
            seen.iter().filter_map(|key| key.strip_prefix(&prefix)?.parse().ok()).collect();
        let first = numbers.first().map_or(first, |seen| first.min(*seen));
        assert_eq!(numbers, Vec::from_iter(first..total), "the writes of {prefix}");
    }
    new_node.stop();
    earlier_nodes.into_iter().for_each(|node| drop(node.stop()));
}
