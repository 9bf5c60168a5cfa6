//! The ways in which a run of commands of one kind reaches the service: GETs straight from the entry cache, other reads from one snapshot,
//! plain puts as one batch, and all other writes as one transaction. So a run of writes costs one sync.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_service::{BatchAnswer, BatchItem, Caller, Need, Reason, Reservation, Session, Transaction};
use kvstore_types::{Edit, Expiry, Item, Key, Mutation, Patch, Unfit, WriteBatch};

use crate::{
    command::{Answer, Call, Context, Kind, whole_number},
    commands::{TABLE, increment_of, plain_puts},
    connection::{Connection, Request},
    error::{Failure, NOT_INTEGER, OVERFLOW, REPLY_TOO_LARGE},
    limits::{INCREMENT_RETRIES_MAX, LISTING_TIME_MAX, REPLIES_BYTES_MAX, RETRIES_MAX, SEND_BYTES, TRANSACTION_TIME_MAX},
    reply::{Reply, write_value},
};

/// The answers of a transaction's commands, with their share of the budget.
pub(crate) struct Answers {
    pub(crate) all: Vec<Answer>,
    pub(crate) share: Option<Reservation>,
}

impl Answers {
    pub(crate) const fn new(all: Vec<Answer>) -> Self {
        Self { all, share: None }
    }

    /// Runs commands in turn. An error of one leaves the others, unless `undoes_all` says so of it.
    pub(crate) fn of(context: &mut Context<'_>, calls: &[Call], undoes_all: fn(&Failure) -> bool) -> Result<Self, Failure> {
        let (mut all, mut bytes, mut share) = (Vec::with_capacity(calls.len()), 0, None);
        for call in calls {
            context.check_deadline()?;
            let answer = match context.call(call.spec, &call.arguments) {
                Err(failure) if undoes_all(&failure) => return Err(failure),
                answer => answer,
            };
            bytes += answer.as_ref().map_or_else(Failure::weight, Reply::weight);
            if bytes > REPLIES_BYTES_MAX {
                return Err(REPLY_TOO_LARGE);
            }
            all.push(answer);
        }
        if bytes > SEND_BYTES {
            share = Some(context.view.reserve(bytes)?);
        }
        Ok(Self { all, share })
    }
}

/// A transaction, as far as it is known before it runs.
pub(crate) struct Plan {
    pub(crate) calls: Arc<[Call]>,
    /// Keys beside those of the calls.
    pub(crate) watched: Vec<Key>,
    pub(crate) retries: u32,
    pub(crate) time: Duration,
}

impl Connection<'_> {
    /// GETs, whose values are copied into the socket's buffer as they are found.
    pub(crate) async fn get_all(&mut self, session: &Session<'_>, requests: &[Request<'_>]) -> io::Result<()> {
        let (database, version, consistency) = (self.client.database, self.client.version, self.client.consistency);
        let mut rest = requests;
        while let Some(first) = rest.first() {
            let mut texts = Vec::with_capacity(rest.len());
            texts.extend(rest.iter().map_while(|request| database.text(request.word(1)).ok()));
            let keys: Vec<&str> = texts.iter().map(AsRef::as_ref).collect();
            let (output, mut shown, mut large) = (&mut self.socket.output, 0, None);
            output.reserve((keys.len() * 128).min(SEND_BYTES));
            let mut show = |value: Option<&Bytes>| {
                if value.is_some_and(|value| value.len() >= SEND_BYTES) {
                    large = value.cloned();
                    return false;
                }
                write_value(output, value, version);
                shown += 1;
                output.len() < SEND_BYTES
            };
            let read = match keys.first() {
                Some(_) => session.read_each(&keys, consistency, &mut show).await.map_err(Failure::from),
                None => database.text(first.word(1)).map(drop),
            };
            let (answered, left) = rest.split_at(shown.min(rest.len()));
            self.answered(answered);
            rest = left;
            let (answer, count) = match (read, large) {
                (Ok(()), None) if !self.socket.is_full() => continue,
                (Ok(()), large) => (Ok(large.clone().into()), usize::from(large.is_some())),
                // What the store refuses now, it would refuse of each, and perhaps after a wait for each.
                (Err(failure), _) if failure.is_retryable() => (Err(failure), rest.len()),
                (Err(failure), _) => (Err(failure), 1),
            };
            let _waiting = session.pause();
            for request in rest.split_off(..count).unwrap_or_default() {
                self.answer(request, answer.clone()).await?;
            }
            if self.socket.is_full() {
                self.socket.flush().await?;
            }
        }
        Ok(())
    }

    /// Reads, and commands that need no entries, on one snapshot.
    pub(crate) async fn read_all(&mut self, session: &Session<'_>, caller: &Arc<Caller>, requests: &[Request<'_>]) -> io::Result<()> {
        let mut runs = vec![requests];
        while let Some(run) = runs.pop() {
            let calls: Vec<Call> = run.iter().filter_map(Request::call).collect();
            let (database, consistency) = (self.client.database, self.client.consistency);
            let keys = || calls.iter().flat_map(|call| call.keys(database)).collect();
            let mut view = session.snapshot(caller, keys(), consistency).await.map_err(Failure::from);
            if run.len() > 1 && view.as_ref().is_err_and(Failure::is_about_the_whole_run) {
                runs.extend(run.chunks(1).rev());
                continue;
            }
            if view.as_ref().is_err_and(Failure::is_too_large_to_read) {
                view = session.view_key_by_key(caller, keys(), consistency).await.map_err(Failure::from);
            }
            let _waiting = session.pause();
            for (request, call) in run.iter().zip(&calls) {
                let answer = view.as_mut().map_err(|failure| failure.clone()).and_then(|view| {
                    let deadline = Instant::now() + LISTING_TIME_MAX;
                    let mut context = Context { node: self.node, table: &TABLE, client: &mut self.client, view, deadline };
                    (call.spec.handler)(&mut context, &call.arguments)
                });
                if call.spec.kind == Kind::Session || call.spec.name == "select" {
                    self.register();
                }
                self.answer(request, answer).await?;
                tokio::task::consume_budget().await;
            }
        }
        Ok(())
    }

    /// Writes that are all plain puts, as one batch without a read. `None`, and nothing is done, where they need a transaction.
    pub(crate) async fn put_all(&self, session: &Session<'_>, requests: &[Request<'_>]) -> Option<Answer> {
        let (mut puts, mut arguments, now_ms) = (Vec::with_capacity(requests.len()), Vec::new(), session.store_time().as_micros() / 1_000);
        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
            plain_puts(request.spec?.name, &arguments, self.client.database, now_ms, &mut puts)?;
        }
        session.put_all(&self.node.transactions, puts).await.map(|is_done| is_done.then_some(Reply::OK)).map_err(Failure::from).transpose()
    }

    /// Writes, a listing or a script, as one transaction; one by one where they fail for being many.
    pub(crate) async fn transact_all(&mut self, session: &Session<'_>, caller: &Arc<Caller>, requests: &[Request<'_>]) -> io::Result<()> {
        let mut runs = vec![requests];
        while let Some(run) = runs.pop() {
            let calls: Arc<[Call]> = run.iter().filter_map(Request::call).collect();
            let increments: Option<Vec<_>> = calls.iter().map(|call| increment_of(call.spec.name, &call.arguments)).collect();
            let is_script = calls.iter().any(|call| call.spec.kind == Kind::Script);
            let plan = Plan {
                calls: Arc::clone(&calls),
                watched: Vec::new(),
                retries: if increments.is_some() { INCREMENT_RETRIES_MAX } else { RETRIES_MAX },
                time: if is_script { TRANSACTION_TIME_MAX } else { LISTING_TIME_MAX },
            };
            let body = |context: &mut Context<'_>, calls: &[Call]| Answers::of(context, calls, Failure::is_for_want_of_room);
            let answers = match (self.transact(session, caller, plan, body).await, increments) {
                (Ok(Some(answers)), _) => answers,
                (Ok(None), Some(increments)) => {
                    let mut answers = Vec::new();
                    for (request, by) in run.iter().zip(increments) {
                        answers.push(self.increment(session, request.word(1), by).await);
                    }
                    Answers::new(answers)
                }
                (Ok(None), None) => Answers::new(vec![Err(Reason::Contention.into()); run.len()]),
                (Err(failure), _) if run.len() > 1 && failure.is_about_the_whole_run() => {
                    runs.extend(run.chunks(1).rev());
                    continue;
                }
                (Err(failure), _) => Answers::new(vec![Err(failure); run.len()]),
            };
            let Answers { all, share: _share } = answers;
            let _waiting = session.pause();
            for (request, answer) in run.iter().zip(all) {
                self.answer(request, answer).await?;
            }
        }
        Ok(())
    }

    /// Runs a body as a transaction. `None` where it conflicts every time.
    pub(crate) async fn transact<T: Send + 'static>(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        Plan { calls, watched, retries, time }: Plan,
        body: impl Fn(&mut Context<'_>, &[Call]) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let mut database = self.client.database;
        let mut keys: Vec<_> = watched.into_iter().map(|key| (key, Need::Header)).collect();
        for call in &*calls {
            if let ("select", [number]) = (call.spec.name, &*call.arguments) {
                database = crate::databases::Database::parse(number).unwrap_or(database);
            }
            keys.extend(call.keys(database));
        }
        let may_block = calls.iter().any(|call| call.spec.may_block());
        let transaction = Transaction { caller: Arc::clone(caller), keys, steps: calls.len(), may_block, retries };
        let (node, before) = (Arc::clone(self.node), Arc::clone(&self.client));
        let closure = move |view: &mut _| {
            let mut client = Arc::clone(&before);
            let result =
                body(&mut Context { node: &node, table: &TABLE, client: &mut client, view, deadline: Instant::now() + time }, &calls);
            result.map(|result| (result, client))
        };
        let Some((result, client)) = session.transact(&self.node.transactions, transaction, closure).await?.transpose()? else {
            return Ok(None);
        };
        self.client = client;
        Ok(Some(result))
    }

    /// An increment that the store computes where it orders writes: a counter that several nodes share never conflicts so.
    async fn increment(&self, session: &Session<'_>, name: &[u8], by: Result<i64, Failure>) -> Answer {
        let patch = Patch { edit: Edit::Increment(by?), expiry: Expiry::Keep, value_bytes_max: session.limits().value_bytes_max };
        let item = Item { key: self.client.database.key(name)?, mutation: Mutation::Patch(patch), condition: None };
        match session.batch(WriteBatch::one(item, None)).await? {
            BatchAnswer::Done { items, .. } => match items.first() {
                Some(BatchItem::Stored(entry)) => whole_number(entry.value.as_deref().unwrap_or_default()).map(Reply::Integer),
                _ => Err(NOT_INTEGER),
            },
            BatchAnswer::Unfit(unfit) if unfit.iter().any(|item| item.reason == Unfit::SumTooLarge) => Err(OVERFLOW),
            BatchAnswer::Unfit(_) | BatchAnswer::ConditionFailed(_) => Err(NOT_INTEGER),
        }
    }
}
