//! Sends messages through a consumer group while the leader or the only node is killed or frozen.

use std::{
    collections::{HashMap, HashSet},
    sync::{Mutex, RwLock},
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::fixtures::{items, with_workers};
use crate::{
    redis_protocol::wire::{LISTEN, RespClient, WireReply, split_command},
    support::{
        cluster_nodes::TestCluster,
        running::{ServerProcess, eventually},
    },
};

/// The message IDs in the replies that clients have received.
#[derive(Default)]
struct MessageLedger {
    added: HashSet<String>,
    delivered: HashSet<String>,
    delivered_as_new: HashSet<String>,
    acknowledged: HashMap<String, Instant>,
}

/// Returns a function that runs commands on a node. It omits errors and reconnects.
fn patient_client(node: &RwLock<ServerProcess>) -> impl FnMut(&[&str]) -> Vec<WireReply> {
    let mut connection = None;
    move |commands| {
        let commands: Vec<_> = commands.iter().copied().map(split_command).collect();
        let connect = || RespClient::connect(&node.read().expect("a node"));
        let Ok(mut replies) = connection.get_or_insert_with(connect).pipeline(&commands) else {
            connection = None;
            return Vec::new();
        };
        replies.retain(|reply| !matches!(reply, WireReply::Line('-', _)));
        replies
    }
}

/// Returns the IDs in a list whose second item is a list of entries.
fn entry_ids(reply: WireReply) -> Vec<String> {
    let entries = items(items(reply).swap_remove(1));
    entries.into_iter().map(|entry| items(entry).swap_remove(0).to_string()).collect()
}

fn work(
    call: &mut impl FnMut(&[&str]) -> Vec<WireReply>,
    name: usize,
    ledger: &Mutex<MessageLedger>,
) {
    let ledger = || ledger.lock().expect("a ledger");
    let start = Instant::now();
    let read = call(&[&format!("XREADGROUP GROUP g {name} COUNT 25 STREAMS jobs >")]);
    let streams = read.into_iter().filter(|reply| matches!(reply, WireReply::List(..)));
    let mut ids: Vec<_> = streams.flat_map(items).flat_map(entry_ids).collect();
    for id in &ids {
        assert!(ledger().delivered_as_new.insert(id.clone()), "the delivery of {id} was forgotten");
    }
    let claimed = call(&[&format!("XAUTOCLAIM jobs g {name} 500 0")]);
    ids.extend(claimed.into_iter().flat_map(entry_ids));
    for id in &ids {
        assert!(ledger().acknowledged.get(id).is_none_or(|at| *at > start), "{id} came back");
        ledger().delivered.insert(id.clone());
    }
    if !ids.is_empty() && !call(&[&format!("XACK jobs g {}", ids.join(" "))]).is_empty() {
        ledger().acknowledged.extend(ids.into_iter().map(|id| (id, Instant::now())));
    }
}

fn run(size: usize, messages: usize, faults: usize) {
    let layout = TestCluster::with_failovers(size);
    let start = |node| match size {
        1 => ServerProcess::start(&layout.data(node), &LISTEN),
        _ => layout.spawn(node, &[0, 1, 2], &LISTEN),
    };
    let nodes: Vec<_> = (0..size).map(start).map(RwLock::new).collect();
    let mut call = patient_client(nodes.first().expect("a node"));
    eventually("the group exists", || {
        !call(&["XGROUP CREATE jobs g 0 MKSTREAM", "XPENDING jobs g"]).is_empty()
    });
    let shared = &Mutex::<MessageLedger>::default();
    let ledger = || shared.lock().expect("a ledger");
    let workers = nodes.iter().cycle().take(6).enumerate().map(|(name, node)| {
        let mut call = patient_client(node);
        move || {
            let ids = call(&["XADD jobs * f v"; 20]);
            ledger().added.extend(ids.iter().map(WireReply::to_string));
            work(&mut call, name, shared);
        }
    });
    with_workers(workers, || {
        for fault in 1..=faults {
            let goal = ledger().added.len() + messages / faults;
            eventually("messages flow", || ledger().added.len() >= goal);
            let leader = nodes.iter().position(|node| node.read().expect("a node").is_leader());
            let index = leader.unwrap_or(0);
            let mut node = nodes.get(index).expect("a node").write().expect("a node");
            if size > 1 && fault % 4 == 0 {
                node.signal(Signal::STOP);
                #[expect(clippy::disallowed_methods, reason = "this is the length of the fault")]
                thread::sleep(Duration::from_secs(3));
                node.signal(Signal::CONT);
            } else {
                node.signal(Signal::KILL);
                node.wait();
                *node = start(index);
            }
        }
    });
    eventually("every message is delivered and acknowledged", || {
        work(&mut call, 0, shared);
        let ledger = ledger();
        ledger.added.is_subset(&ledger.delivered)
            && call(&["XPENDING jobs g"]).iter().any(|reply| reply.to_string().starts_with("[:0 "))
    });
}

#[test]
fn deliveries_and_acknowledgements_survive_kills() {
    run(1, 2_000, 2);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn deliveries_and_acknowledgements_survive_many_faults() {
    run(1, 100_000, 20);
    run(3, 100_000, 20);
}
