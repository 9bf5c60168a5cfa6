//! How a group of pipelined reads reaches the service. `GET` reads straight from the entry cache, and other reads share one snapshot.
//! Listings and reads of large hashes run on a thread, so that they do not delay the other connections of an async worker.

use std::{io, sync::Arc, time::Instant};

use bytes::Bytes;
use kvstore_service::{Caller, ReadPool, Session, View};
use tokio_util::sync::CancellationToken;

use crate::{
    client::Client,
    command::{Call, Context, Kind, RunState},
    commands::{KeyCounts, TABLE},
    connection::{Connection, Request},
    deadline::Deadline,
    error::{ABANDONED, Failure},
    limits::{LISTING_TIME_MAX, READ_SLICE_TIME, SEND_BYTES},
    memory_meter::MemoryMeter,
    node::Node,
    reply::{Reply, write_value},
    runs::Answers,
};

/// The memory of one parsed argument.
const ARGUMENT_BYTES: usize = size_of::<Bytes>() + size_of::<std::ops::Range<usize>>();
/// A longer pattern can take very long to match against a large hash.
const SHORT_PATTERN_BYTES_MAX: usize = 64;

impl Connection<'_> {
    /// GETs, whose values are copied into the socket's buffer as they are found.
    pub(crate) async fn get_all(
        &mut self,
        session: &Session<'_>,
        requests: &[Request<'_>],
    ) -> io::Result<()> {
        let (database, version, consistency) =
            (self.client.database, self.client.version, self.client.consistency);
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
                Some(_) => {
                    session.read_each(&keys, consistency, &mut show).await.map_err(Failure::from)
                }
                None => database.text(first.word(1)).map(drop),
            };
            let (answered, left) = rest.split_at(shown.min(rest.len()));
            self.answered(answered);
            rest = left;
            let (answer, count) = match (read, large) {
                (Ok(()), None) if !self.socket.is_full() => continue,
                (Ok(()), large) => (Ok(large.clone().into()), usize::from(large.is_some())),
                // The store would reject the remaining keys too, possibly after a separate wait for each one.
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

    /// Reads, listings, and commands that need no entries.
    pub(crate) async fn read_all(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        requests: &[Request<'_>],
    ) -> io::Result<()> {
        let mut runs = vec![requests];
        while let Some(run) = runs.pop() {
            let calls: Arc<[Call]> = run.iter().filter_map(Request::call).collect();
            let mut arguments = MemoryMeter::default();
            let reserved = arguments.add(
                &self.node.reply_budget,
                run.iter().map(|request| request.words.len() * ARGUMENT_BYTES).sum(),
            );
            let view = match reserved {
                Ok(()) => self.load(session, caller, &calls).await,
                Err(failure) => Err(failure),
            };
            match view {
                Ok(view) => self.answer_reads(session, run, &calls, view).await?,
                Err(failure) if run.len() > 1 && failure.is_about_the_whole_run() => {
                    runs.extend(run.chunks(1).rev())
                }
                Err(failure) => {
                    self.send_answers(session, run, Answers::new(vec![Err(failure); run.len()]))
                        .await?
                }
            }
        }
        Ok(())
    }

    /// Reads the keys of the commands.
    async fn load(
        &self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        calls: &[Call],
    ) -> Result<View, Failure> {
        if matches!(calls, [call] if call.spec.name == "info" && KeyCounts::of(&call.arguments) == KeyCounts::Estimated)
        {
            self.node.keyspace.refresh(&self.node.service, caller).await;
        }
        let (database, consistency) = (self.client.database, self.client.consistency);
        let keys = || calls.iter().flat_map(|call| call.keys(database)).collect();
        Ok(match session.snapshot(caller, keys(), consistency).await {
            Err(error) if calls.len() == 1 && error.is_too_large_to_read() => {
                session.view_key_by_key(caller, keys(), consistency).await?
            }
            view => view?,
        })
    }

    /// Alternates between running some commands and sending their replies, so that only a few replies are in memory at a time.
    async fn answer_reads(
        &mut self,
        session: &Session<'_>,
        run: &[Request<'_>],
        calls: &Arc<[Call]>,
        mut view: View,
    ) -> io::Result<()> {
        let (pool, mut done) = (pool_for(calls, &view), 0);
        while let (Some(rest @ [_, ..]), Some(rest_calls)) = (run.get(done..), calls.get(done..)) {
            let answers;
            (answers, view) = match pool {
                None => (run_some(self.node, &mut self.client, &mut view, rest_calls, None), view),
                Some(pool) => {
                    match self.run_some_on_thread(session, pool, view, (calls, done)).await {
                        Some(Ok(result)) => result,
                        Some(Err(failure)) => {
                            return self
                                .send_answers(
                                    session,
                                    rest,
                                    Answers::new(vec![Err(failure); rest.len()]),
                                )
                                .await;
                        }
                        None => {
                            self.is_ending = true;
                            return self
                                .send_answers(session, rest, Answers::new(vec![Err(ABANDONED)]))
                                .await;
                        }
                    }
                }
            };
            if matches!(rest_calls, [call] if call.spec.kind == Kind::Session || call.spec.name == "select")
            {
                self.register();
            }
            done += answers.all.len();
            self.send_answers(session, rest, answers).await?;
            // A write fails if the client is gone, which ends the rest of its pipeline.
            if pool.is_some() && self.socket.stream.is_closed_by_peer() {
                self.socket.flush().await?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    /// Returns `None` if the client disconnects first.
    async fn run_some_on_thread(
        &self,
        session: &Session<'_>,
        pool: ReadPool,
        view: View,
        (calls, done): (&Arc<[Call]>, usize),
    ) -> Option<Result<(Answers, View), Failure>> {
        let (node, mut client, calls, abandoned) = (
            Arc::clone(self.node),
            Arc::clone(&self.client),
            Arc::clone(calls),
            CancellationToken::new(),
        );
        let _stop_on_drop = abandoned.clone().drop_guard();
        let read = move |mut view| {
            (
                run_some(
                    &node,
                    &mut client,
                    &mut view,
                    calls.get(done..).unwrap_or_default(),
                    Some(abandoned),
                ),
                view,
            )
        };
        let result = self
            .socket
            .while_connected(session.read_on_thread(&self.node.transactions, pool, view, read))
            .await?;
        Some(result.map_err(Failure::from))
    }
}

/// The pool that the commands need, or `None` if they are fast enough for an async worker.
fn pool_for(calls: &[Call], view: &View) -> Option<ReadPool> {
    let can_be_slow = |call: &Call| match call.spec.name {
        "info" => KeyCounts::of(&call.arguments) == KeyCounts::Exact,
        "hscan" => {
            call.arguments.iter().skip(2).any(|pattern| pattern.len() > SHORT_PATTERN_BYTES_MAX)
        }
        "pubsub" => call
            .arguments
            .first()
            .is_some_and(|subcommand| subcommand.eq_ignore_ascii_case(b"channels")),
        _ => call.spec.kind == Kind::Listing,
    };
    if calls.iter().any(can_be_slow) {
        return Some(ReadPool::Listing);
    }
    let steps: usize = calls.iter().filter(|call| call.spec.is_on_hash()).map(Call::steps).sum();
    (steps > 0 && view.is_heavy(steps)).then_some(ReadPool::Heavy)
}

/// Runs at least one command, and more until the replies fill a socket buffer or the time slice is over.
fn run_some(
    node: &Node,
    client: &mut Arc<Client>,
    view: &mut View,
    calls: &[Call],
    abandoned: Option<CancellationToken>,
) -> Answers {
    let (mut state, deadline) =
        (RunState::default(), Deadline { at: Instant::now() + LISTING_TIME_MAX, abandoned });
    let mut context =
        Context { node, table: &TABLE, client, view, state: &mut state, deadline: &deadline };
    let (mut all, mut slice_end) = (Vec::new(), None);
    for call in calls {
        let before = context.state.meter.bytes();
        let answer = (call.spec.handler)(&mut context, &call.arguments).and_then(|reply| {
            // Replies to reads mostly refer to values that the view has reserved, and the commands count what they copy.
            if !matches!(call.spec.kind, Kind::Get | Kind::Read) {
                context
                    .charge(reply.weight().saturating_sub(context.state.meter.bytes() - before))?;
            }
            Ok::<Reply, Failure>(reply)
        });
        if answer.is_err() {
            context.state.meter.release_to(before);
        }
        all.push(answer);
        // The slice begins after the first command, which may have parsed a hash for the others.
        let is_over = deadline.abandoned.is_some()
            && Instant::now() > *slice_end.get_or_insert_with(|| Instant::now() + READ_SLICE_TIME);
        if is_over || context.state.meter.bytes() >= SEND_BYTES {
            break;
        }
    }
    Answers { all, meter: state.meter }
}
