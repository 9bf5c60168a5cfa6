//! The pipeline: cuts the commands of a turn into runs of one kind, admits each run once, and answers in the order of the commands. A
//! read waits for the writes before it, and a write's reply for its sync.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use kvstore_service::{Caller, Demand, Session};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    bulk_delete::{delete_all, flush},
    channels::Topic,
    client::{Client, Replies},
    command::{Call, Kind, Spec},
    commands::check_subcommand,
    connection::{Connection, Request},
    error::{ABANDONED, Failure},
    limits::{OTHER_ARGUMENTS_MAX, RUN_KEYS_MAX},
    reply::{Reply, Version},
    runs::Answers,
};

/// The first commands that go together, and how many keys they have at most.
fn cut<'a, 'b>(
    requests: &'a [Request<'b>],
    belongs: impl Fn(Kind) -> bool,
) -> (&'a [Request<'b>], usize) {
    let (mut count, mut keys) = (0, 0);
    for request in requests {
        let more = request
            .valid_spec()
            .filter(|spec| belongs(spec.kind))
            .map(|spec| spec.keys_max(request.words.len()));
        match more {
            Some(more) if count == 0 || keys + more <= RUN_KEYS_MAX => {
                (count, keys) = (count + 1, keys + more)
            }
            _ => break,
        }
    }
    (requests.get(..count.max(1)).unwrap_or_default(), keys)
}

impl Connection<'_> {
    pub(crate) async fn answer_all(&mut self, mut requests: &[Request<'_>]) -> io::Result<()> {
        while let Some(first) = requests.first().filter(|_| !self.is_ending) {
            let began = Instant::now();
            let answered = self.answer_run(first, requests).await?;
            self.metrics.time(first.place, began.elapsed());
            self.node.stats.commands.fetch_add(answered as u64, Ordering::Relaxed);
            requests = requests.get(answered..).unwrap_or_default();
        }
        Ok(())
    }

    /// Answers the first command, and those after it that go with it. Gives their number.
    async fn answer_run(
        &mut self,
        first: &Request<'_>,
        requests: &[Request<'_>],
    ) -> io::Result<usize> {
        let (spec, caller) = match self.permit(first) {
            Ok(permitted) => permitted,
            Err(failure) => return self.refuse(first, failure).await,
        };
        let is_queued = self.queue.is_some()
            && !matches!(spec.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset");
        let (run, keys) = match spec.kind {
            _ if is_queued => cut(requests, |_| false),
            Kind::Get | Kind::Write => cut(requests, |kind| kind == spec.kind),
            Kind::Read => cut(requests, |kind| matches!(kind, Kind::Get | Kind::Read)),
            _ => cut(requests, |_| false),
        };
        let demand = match spec.kind {
            Kind::Plain | Kind::Session => Demand::Control,
            _ if is_queued
                || spec.name == "info"
                || (spec.kind == Kind::Mode && !matches!(spec.name, "exec" | "watch")) =>
            {
                Demand::Control
            }
            Kind::Write if keys > 1 => {
                Demand::Entries { bytes: (keys * ITEM_OVERHEAD_BYTES) as u64 }
            }
            _ => Demand::Entries { bytes: 0 },
        };
        let node = self.node;
        let (session, run) = match node.service.enter_run(&caller, run.len(), demand) {
            Ok((session, admitted)) => (session, run.get(..admitted).unwrap_or(run)),
            Err(error) => return self.refuse(first, error.into()).await,
        };
        match (spec.kind, is_queued) {
            (Kind::Get, false) if self.client.replies == Replies::On => {
                self.get_all(&session, run).await?
            }
            (Kind::Write, false)
                if let Some(answer) = Box::pin(self.put_all(&session, run)).await =>
            {
                drop(session);
                for request in run {
                    self.answer(request, answer.clone()).await?;
                }
            }
            _ => Box::pin(self.answer_others(&session, &caller, run, is_queued)).await?,
        }
        Ok(run.len())
    }

    /// A command's row and its caller, where the connection may send it now.
    fn permit(&mut self, request: &Request<'_>) -> Result<(&'static Spec, Arc<Caller>), Failure> {
        let spec = request.valid_spec().ok_or_else(|| request.fault())?;
        if request.words.len() > OTHER_ARGUMENTS_MAX && !matches!(spec.name, "del" | "unlink") {
            return Err(Failure::Limit("the command has too many arguments; send fewer at a time"));
        }
        check_subcommand(spec.name, request.word(1), request.words.len())?;
        let caller = match spec.name {
            "auth" | "hello" | "quit" | "reset" => Arc::clone(Caller::anonymous()),
            // Neither the rate nor unreadable tokens refuse these: the commands behind them in a pipeline would run one by one, or in
            // another database.
            "multi" | "discard" | "select" if self.has_token() => Arc::clone(Caller::anonymous()),
            _ => self.caller()?,
        };
        if self.is_resp2_subscriber()
            && !spec.name.ends_with("subscribe")
            && !matches!(spec.name, "ping" | "quit" | "reset")
        {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            return Err(format!("ERR Can't execute '{}': {allowed}", spec.name).into());
        }
        Ok((spec, caller))
    }

    fn is_resp2_subscriber(&self) -> bool {
        self.subscriptions.is_some() && self.client.version == Version::Resp2
    }

    /// Answers a command that does not run. That aborts a transaction; a refused EXEC also ends it.
    async fn refuse(&mut self, request: &Request<'_>, mut failure: Failure) -> io::Result<usize> {
        self.abort();
        if request.valid_spec().is_some_and(|spec| spec.name == "watch")
            && !matches!(failure, Failure::Text(_))
        {
            self.watched().is_broken = true;
        }
        if request.spec.is_some_and(|spec| spec.name == "exec") {
            let _ = self.discard();
            if let Failure::Text(text) = &failure {
                failure = format!(
                    "EXECABORT Transaction discarded because of: {}",
                    text.trim_start_matches("ERR ")
                )
                .into();
            }
        }
        self.answer(request, Err(failure)).await.map(|()| 1)
    }

    async fn answer_others(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        run: &[Request<'_>],
        is_queued: bool,
    ) -> io::Result<()> {
        let Some((first, call)) = run.first().and_then(|first| Some((first, first.call()?))) else {
            return Ok(());
        };
        let one = |answer| Ok(Answers::new(vec![answer]));
        if !is_queued && matches!(call.spec.name, "ping" | "reset" | "quit") {
            self.deliver_committed().await?;
        }
        let answers = match (call.spec.kind, call.spec.name) {
            _ if is_queued => one(self.enqueue(call).inspect_err(|_| self.abort())),
            (_, "unsubscribe") => Ok(Answers::new(
                self.unsubscribe(("unsubscribe", Topic::Channel), call.arguments).await?,
            )),
            (_, "punsubscribe") => Ok(Answers::new(
                self.unsubscribe(("punsubscribe", Topic::Pattern), call.arguments).await?,
            )),
            (Kind::Mode, _) => self.change_mode(session, caller, call).await,
            (Kind::Flush, _) => {
                let answer = self
                    .socket
                    .while_connected(flush(session, caller, self.client.database, &call))
                    .await;
                self.is_ending |= answer.is_none();
                one(answer.unwrap_or(Err(ABANDONED)))
            }
            (_, "del" | "unlink") if call.arguments.len() > RUN_KEYS_MAX => {
                one(delete_all(session, caller, self.client.database, &call).await)
            }
            (_, "unwatch") => {
                self.watched = None;
                one(Ok(Reply::OK))
            }
            (_, "ping") if self.is_resp2_subscriber() && call.arguments.len() < 2 => {
                one(Ok(Reply::Array(vec![
                    Reply::bulk("pong"),
                    Reply::Bulk(call.arguments.first().cloned().unwrap_or_default()),
                ])))
            }
            (Kind::Plain | Kind::Session | Kind::Get | Kind::Read | Kind::Listing, _) => {
                return self.read_all(session, caller, run).await;
            }
            (Kind::Write | Kind::Transfer | Kind::Script, _) => {
                return self.transact_all(session, caller, run).await;
            }
        };
        let Answers { all, meter: _meter } =
            answers.unwrap_or_else(|failure| Answers::new(vec![Err(failure)]));
        let _waiting = session.pause();
        let mut all = all.into_iter();
        if let Some(answer) = all.next() {
            self.answer(first, answer).await?;
        }
        for confirmation in all.flatten() {
            self.socket.send(confirmation, self.client.version).await?;
        }
        Ok(())
    }

    async fn change_mode(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        call: Call,
    ) -> Result<Answers, Failure> {
        let Call { spec: Spec { name, .. }, arguments } = call;
        let topic = (*name, if name.starts_with('p') { Topic::Pattern } else { Topic::Channel });
        let answer = match *name {
            "exec" => return self.exec(session, caller).await,
            "subscribe" | "psubscribe" => {
                return self.subscribe(session, caller, topic, &arguments).map(Answers::new);
            }
            "multi" => self.multi(),
            "discard" => self.discard(),
            "watch" => self.watch(session, &arguments).await,
            "reset" => {
                self.unsubscribe_all();
                (self.queue, self.watched) = (None, None);
                self.client = Arc::new(Client::new(
                    self.client.id,
                    self.client.peer,
                    self.client.connected_at,
                ));
                self.register();
                Ok(Reply::status("RESET"))
            }
            _ => {
                self.is_ending = true;
                Ok(Reply::OK)
            }
        };
        Ok(Answers::new(vec![answer]))
    }
}
