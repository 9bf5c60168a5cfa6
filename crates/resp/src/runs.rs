//! How a group of pipelined writes reaches the service. Plain puts are one batch, and all other writes are one transaction, so a group costs
//! one sync.

use std::{io, sync::Arc, time::Instant};

use kvstore_service::{BatchAnswer, BatchItem, Caller, Need, Reason, Session, Transaction, View};
use kvstore_types::{Edit, Expiry, Key, Patch, Unfit};

use crate::{
    command::{Answer, Call, Context, RunState, whole_number},
    commands::{TABLE, increment_of, plain_puts, plain_ttl},
    connection::{Connection, Request},
    deadline::Deadline,
    error::{Failure, NOT_INTEGER, OVERFLOW, REPLY_TOO_LARGE},
    limits::{REPLIES_BYTES_MAX, RETRIES_BEFORE_FALLBACK, RETRIES_MAX, TRANSACTION_TIME_MAX},
    memory_meter::MemoryMeter,
    reply::Reply,
};

/// The replies to several commands, with their share of the memory budget.
pub(crate) struct Answers {
    pub(crate) all: Vec<Answer>,
    pub(crate) meter: MemoryMeter,
}

impl Answers {
    pub(crate) fn new(all: Vec<Answer>) -> Self {
        Self { all, meter: MemoryMeter::default() }
    }

    /// Runs commands in turn. An error of one leaves the others, unless `undoes_all` says so of it.
    pub(crate) fn of(
        context: &mut Context<'_>,
        calls: &[Call],
        undoes_all: fn(&Failure) -> bool,
    ) -> Result<Self, Failure> {
        let mut all = Vec::with_capacity(calls.len());
        for call in calls {
            context.check_deadline()?;
            let before = context.state.meter.bytes();
            let answer = match context.call(call.spec, &call.arguments) {
                Err(failure) if undoes_all(&failure) => return Err(failure),
                answer => answer,
            };
            let weight = answer.as_ref().map_or_else(Failure::weight, Reply::weight);
            if before + weight > REPLIES_BYTES_MAX {
                return Err(REPLY_TOO_LARGE);
            }
            context.state.meter.release_to(before + weight);
            context.charge(before + weight - context.state.meter.bytes())?;
            all.push(answer);
        }
        context.state.hashes.evict_all(context.view)?;
        Ok(Self { all, meter: std::mem::take(&mut context.state.meter) })
    }
}

/// A transaction, as far as it is known before it runs.
pub(crate) struct Plan {
    pub(crate) calls: Arc<[Call]>,
    /// Keys beside those of the calls.
    pub(crate) watched: Vec<Key>,
    pub(crate) retries: u32,
}

impl Connection<'_> {
    /// Sends the replies to the first commands of a group.
    pub(crate) async fn send_answers(
        &mut self,
        session: &Session<'_>,
        run: &[Request<'_>],
        answers: Answers,
    ) -> io::Result<()> {
        let Answers { all, meter: _meter } = answers;
        let _waiting = session.pause();
        for (request, answer) in run.iter().zip(all) {
            self.answer(request, answer).await?;
        }
        Ok(())
    }

    /// Writes that are all plain puts, as one batch without a read. `None`, and nothing is done, where they need a transaction.
    pub(crate) async fn put_all(
        &self,
        session: &Session<'_>,
        requests: &[Request<'_>],
    ) -> Option<Answer> {
        let (mut puts, mut arguments, now_ms) = (
            Vec::with_capacity(requests.len()),
            Vec::new(),
            session.store_time().as_micros() / 1_000,
        );
        for request in requests {
            arguments.clear();
            arguments.extend(request.arguments());
            plain_puts(request.spec?.name, &arguments, self.client.database, now_ms, &mut puts)?;
        }
        session
            .put_all(&self.node.transactions, puts)
            .await
            .map(|is_done| is_done.then_some(Reply::OK))
            .map_err(Failure::from)
            .transpose()
    }

    /// Runs writes or a script as one transaction. The commands of a pipeline are independent, so a group that fails as a whole is split.
    pub(crate) async fn transact_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[Request<'_>],
    ) -> io::Result<()> {
        let mut runs = vec![requests];
        while let Some(run) = runs.pop() {
            let calls: Arc<[Call]> = run.iter().filter_map(Request::call).collect();
            let patch = if let [call] = &*calls { patch_of(session, call) } else { None };
            let retries = if patch.is_some() || run.len() > 1 {
                RETRIES_BEFORE_FALLBACK
            } else {
                RETRIES_MAX
            };
            let plan = Plan { calls, watched: Vec::new(), retries };
            let body = |context: &mut Context<'_>, calls: &[Call]| {
                Answers::of(context, calls, Failure::is_for_want_of_room)
            };
            let answers = match (self.transact(session, caller, plan, body).await, run, patch) {
                (Ok(Some(answers)), ..) => answers,
                (Ok(None), [request], Some(patch)) => {
                    Answers::new(vec![self.apply_patch(session, request.word(1), patch).await])
                }
                (Ok(None), [_], None) => Answers::new(vec![Err(Reason::Contention.into())]),
                // Halving isolates the contended commands with far fewer syncs than running each command separately.
                (Ok(None), ..) => {
                    runs.extend(run.chunks(run.len().div_ceil(2)).rev());
                    continue;
                }
                (Err(failure), [_, _, ..], _) if failure.is_about_the_whole_run() => {
                    runs.extend(run.chunks(1).rev());
                    continue;
                }
                (Err(failure), ..) => Answers::new(vec![Err(failure); run.len()]),
            };
            self.send_answers(session, run, answers).await?;
        }
        Ok(())
    }

    /// Runs a body as a transaction. `None` where it conflicts every time.
    pub(crate) async fn transact<T: Send + 'static>(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        Plan { calls, watched, retries }: Plan,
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
        let transaction = Transaction {
            caller: Arc::clone(caller),
            keys,
            steps: calls.iter().map(Call::steps).sum(),
            may_block,
            retries,
        };
        let (node, before) = (Arc::clone(self.node), Arc::clone(&self.client));
        let closure = move |view: &mut View| {
            let (mut client, mut state, at) =
                (Arc::clone(&before), RunState::default(), Instant::now() + TRANSACTION_TIME_MAX);
            let deadline = &Deadline::at(view.time_limit().map_or(at, |limit| limit.min(at)));
            let result = body(
                &mut Context {
                    node: &node,
                    table: &TABLE,
                    client: &mut client,
                    view,
                    state: &mut state,
                    deadline,
                },
                &calls,
            );
            result.map(|result| (result, client, state.counted))
        };
        // The subscribers that were counted can leave once the transaction has ended, because its messages are in the log by then.
        let Some((result, client, _counted)) =
            session.transact(&self.node.transactions, transaction, closure).await?.transpose()?
        else {
            return Ok(None);
        };
        self.client = client;
        Ok(Some(result))
    }

    async fn apply_patch(&self, session: &Session<'_>, name: &[u8], patch: Patch) -> Answer {
        let is_increment = patch.edit != Edit::Keep;
        match session.patch_key(self.client.database.key(name)?, patch).await? {
            answer if !is_increment => Ok(matches!(answer, BatchAnswer::Done { .. }).into()),
            BatchAnswer::Done { items, .. } => match items.first() {
                Some(BatchItem::Stored(entry)) => {
                    whole_number(entry.value.as_deref().unwrap_or_default()).map(Reply::Integer)
                }
                _ => Err(NOT_INTEGER),
            },
            BatchAnswer::Unfit(unfit)
                if unfit.iter().any(|item| item.reason == Unfit::SumTooLarge) =>
            {
                Err(OVERFLOW)
            }
            BatchAnswer::Unfit(_) | BatchAnswer::ConditionFailed(_) => Err(NOT_INTEGER),
        }
    }
}

/// The patch that has the same effect as a command, if there is one. A patch cannot conflict, even on a key that several nodes write.
fn patch_of(session: &Session<'_>, Call { spec, arguments }: &Call) -> Option<Patch> {
    let (edit, expiry) = match increment_of(spec.name, arguments) {
        Some(by) => (Edit::Increment(by.ok()?), Expiry::Keep),
        None => (
            Edit::Keep,
            Expiry::Set(Some(plain_ttl(
                spec.name,
                arguments,
                session.store_time().as_micros() / 1_000,
            )?)),
        ),
    };
    Some(Patch { edit, expiry, value_bytes_max: session.limits().value_bytes_max })
}
