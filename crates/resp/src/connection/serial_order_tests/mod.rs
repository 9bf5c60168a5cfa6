//! Searches for transactions that see more than one state of the store.
//!
//! In each round, one node runs a random transaction. Between that node's calls to the store, a
//! second node runs other transactions, and the clock passes a deadline. The test then replays
//! everything on a single node, one transaction at a time, in each order that the round allows. One
//! of those orders must give the same replies and leave the same data.
//!
//! `PROPTEST_RNG_SEED` selects the rounds, and `SERIAL_ORDER_ROUNDS` sets their number.

mod rounds;
mod store;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::{
    Budget, Caller, CollectionSettings, ResourceDemand, Service, ServiceLimits, Session,
};
use kvstore_storage::TimeLimits;
use kvstore_types::Timestamp;
use parking_lot::Mutex;
use rand::{SeedableRng, rngs::StdRng};

use self::{
    rounds::{Command, DEADLINE_MS, Round, Step, Transaction},
    store::{Data, Distance, PausedStore, Pauses},
};
use super::multi::{EndedBlock, ExecArrival, MultiState};
use crate::{
    RespServer, RespSettings,
    commands::COMMAND_TABLE,
    execution::{
        RunContext,
        disconnect::IGNORE_DISCONNECT,
        executor::Executor,
        operation::{Operation, Operations},
    },
    handler::call::CommandCall,
    node::{client::ClientSettings, state::RespNode},
    protocol::reply::Reply,
};

const ROUNDS_DEFAULT: u64 = 3_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn some_serial_order_explains_all_replies_of_a_local_store() {
    search(Distance::Local).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn some_serial_order_explains_all_replies_of_a_remote_store() {
    search(Distance::Remote).await;
}

async fn search(distance: Distance) {
    let seed = setting("PROPTEST_RNG_SEED", 1);
    let rounds = setting("SERIAL_ORDER_ROUNDS", ROUNDS_DEFAULT);
    let initial = initial_data().await;

    let mut random = StdRng::seed_from_u64(seed);
    let mut failures = Vec::new();
    let mut interleaved_rounds = 0;
    for number in 0..rounds {
        let round = Round::generate(&mut random);
        let (history, finished_steps) = interleave(&initial, &round, distance).await;
        interleaved_rounds += u64::from(finished_steps > round.early_steps);

        if !has_serial_order(&initial, &round, &history, finished_steps, distance).await {
            failures.push(format!("round {number}: {round:?}\n{history:?}"));
        }
    }

    assert!(failures.is_empty(), "seed {seed}:\n{}", failures.join("\n\n"));
    assert!(interleaved_rounds > rounds / 2, "only {interleaved_rounds} rounds were interleaved");
}

#[expect(clippy::disallowed_methods, reason = "a test has no other way to get its options")]
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

async fn initial_data() -> Data {
    let data = shared(&Data::empty(Timestamp::from_micros((DEADLINE_MS - 60_000) * 1_000)));
    let mut client = Client::new(&data, Distance::Local, Arc::default());
    for command in rounds::setup() {
        let reply = client.run(&Transaction::Command(command)).await;
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }

    let mut initial = data.lock().clone();
    initial.changes.clear();
    initial
}

fn shared(data: &Data) -> Arc<Mutex<Data>> {
    Arc::new(Mutex::new(data.clone()))
}

/// The replies that the clients of a round have received.
#[derive(Debug, PartialEq)]
struct History {
    reply: Reply,
    step_replies: Vec<Reply>,
    final_data: Reply,
}

/// Runs a round on two nodes. Also returns how many steps began before the transaction had ended.
async fn interleave(initial: &Data, round: &Round, distance: Distance) -> (History, usize) {
    let data = shared(initial);
    let pauses = Arc::new(Pauses::default());
    let mut client = Client::new(&data, distance, Arc::clone(&pauses));
    let mut other = Client::new(&data, distance, Arc::default());
    let mut steps = round.steps.iter();
    let mut step_replies = Vec::new();

    if let Some(key) = round.watched {
        client.watch(key).await;
    }
    for step in steps.by_ref().take(round.early_steps) {
        step_replies.extend(other.take(step).await);
    }

    let mut turns = pauses.schedule(&round.gaps);
    let mut running = std::pin::pin!(client.run(&round.transaction));
    let reply = loop {
        tokio::select! {
            biased;
            reply = &mut running => break reply,
            Some(_turn) = turns.recv() => {
                step_replies.extend(other.take(steps.next().unwrap()).await);
            }
        }
    };

    let finished_steps = round.steps.len() - steps.len();
    for step in steps {
        step_replies.extend(other.take(step).await);
    }
    let final_data = other.run(&rounds::dump()).await;
    (History { reply, step_replies, final_data }, finished_steps)
}

/// The transaction may take effect anywhere among the steps that overlap it. The deadline may take
/// effect later than it has passed, for as long as no reply has shown it.
async fn has_serial_order(
    initial: &Data,
    round: &Round,
    history: &History,
    finished_steps: usize,
    distance: Distance,
) -> bool {
    for position in (round.early_steps..=finished_steps).rev() {
        let mut order: Vec<Option<&Step>> = round.steps.iter().map(Some).collect();
        order.insert(position, None);

        let deadline = order.iter().position(|step| matches!(step, Some(Step::PassDeadline)));
        for index in deadline.unwrap()..order.len() {
            if replay(initial, round, &order, distance).await == *history {
                return true;
            }
            if index + 1 < order.len() {
                order.swap(index, index + 1);
            }
        }
    }
    false
}

/// Runs a round on one node, with its transaction in the place of the `None`. This decides the
/// outcome of `WATCH` from the store's changes, so it does not share a fault of the server.
async fn replay(
    initial: &Data,
    round: &Round,
    order: &[Option<&Step>],
    distance: Distance,
) -> History {
    let data = shared(initial);

    // Only a remote store receives a marker for a key that one commit creates and deletes.
    let distance = if round.watched.is_some() { distance } else { Distance::Local };
    let mut client = Client::new(&data, distance, Arc::default());
    let is_watched_key_written = || {
        let Some(key) = round.watched else { return false };
        let marker = format!("pubsub:{:.32}\u{fdd0}", blake3::hash(key.as_bytes()).to_hex());
        data.lock().changes.iter().any(|event| [key, &marker].contains(&event.key().as_str()))
    };

    let mut reply = Reply::NullArray;
    let mut step_replies = Vec::new();
    for step in order {
        match step {
            Some(step) => step_replies.extend(client.take(step).await),
            None if is_watched_key_written() => {}
            None => reply = client.run(&round.transaction).await,
        }
    }
    History { reply, step_replies, final_data: client.run(&rounds::dump()).await }
}

/// A connection to a separate node.
struct Client {
    node: Arc<RespNode>,
    caller: Arc<Caller>,
    settings: Arc<ClientSettings>,
    multi: MultiState,
    data: Arc<Mutex<Data>>,
}

impl Client {
    fn new(data: &Arc<Mutex<Data>>, distance: Distance, pauses: Arc<Pauses>) -> Self {
        let store = Arc::new(PausedStore { data: Arc::clone(data), distance, pauses });
        let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
        let collections = CollectionSettings {
            hash_document_bytes_max: 256,
            page_bytes: 256,
            ..CollectionSettings::default()
        };
        let service = Service::new(store, Budget::new(1 << 30), limits);

        let service = service.with_collection_settings(collections);
        let settings = RespSettings { protects_db0: None, connections_max: 1 };
        Self {
            caller: service.token_cache().caller(None).unwrap(),
            node: RespServer::new(service, settings, None).node,
            settings: Arc::new(ClientSettings::new(1, None, Instant::now())),
            multi: MultiState::default(),
            data: Arc::clone(data),
        }
    }

    async fn watch(&mut self, key: &'static str) {
        let session = enter(&self.node, &self.caller);
        let names = [Bytes::from(key)];
        self.multi.watch(&self.node, &self.settings, &session, &names).await.unwrap();
    }

    async fn take(&mut self, step: &Step) -> Option<Reply> {
        match step {
            Step::Run(transaction) => Some(self.run(transaction).await),
            Step::PassDeadline => {
                self.data.lock().now = Timestamp::from_micros((DEADLINE_MS + 1_000) * 1_000);
                None
            }
        }
    }

    async fn run(&mut self, transaction: &Transaction) -> Reply {
        let operation = match transaction {
            Transaction::Command(command) => Operation::Command(call(command)),
            Transaction::Block(commands) => self.queue(commands),
        };

        let session = enter(&self.node, &self.caller);
        let context = RunContext { node: &self.node, session: &session, caller: &self.caller };
        let mut executor = Executor::new(context, Arc::clone(&self.settings));
        executor.schedule(Operations::new([operation]));

        let mut results = executor.next(IGNORE_DISCONNECT).await.unwrap().results;
        results.pop().unwrap().unwrap_or_else(|error| error.into_reply())
    }

    fn queue(&mut self, commands: &[Command]) -> Operation {
        self.multi.begin(&self.node).unwrap();
        for command in commands {
            self.multi.enqueue(&self.node, call(command), ExecArrival::InThisRun).unwrap();
        }

        match self.multi.take_block().unwrap() {
            EndedBlock::Runnable(operation, _) => operation,
            EndedBlock::WatchFailed => unreachable!("every WATCH has succeeded"),
        }
    }
}

fn enter<'a>(node: &'a RespNode, caller: &'a Caller) -> Session<'a> {
    node.service.enter(caller, ResourceDemand::Control).unwrap()
}

fn call(command: &Command) -> CommandCall {
    let (name, arguments) = command.split_first().unwrap();
    let (_, spec) = COMMAND_TABLE.find(name.as_bytes()).unwrap();
    CommandCall { spec, arguments: arguments.iter().cloned().map(Bytes::from).collect() }
}
