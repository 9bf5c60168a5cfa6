//! MULTI, EXEC, DISCARD and WATCH. EXEC is one transaction: whole or not at all, for readers and across a crash.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::{Caller, Reason, Session, ViewError};
use kvstore_types::{
    Consistency, Projection,
    limits::{BATCH_ITEMS_MAX, ITEM_OVERHEAD_BYTES},
};

use crate::{
    command::{Answer, Call, Context, Kind},
    connection::{Connection, Queue, Watched},
    error::Failure,
    limits::RETRIES_MAX,
    reply::Reply,
    runs::{Answers, Plan},
};

impl Connection<'_> {
    pub(crate) fn multi(&mut self) -> Answer {
        if self.queue.is_some() {
            return Err(Failure::text("ERR MULTI calls can not be nested"));
        }
        self.queue = Some(Box::new(Queue {
            calls: Vec::new(),
            share: self.node.service.budget().nothing(),
            is_aborted: false,
        }));
        Ok(Reply::OK)
    }

    pub(crate) fn discard(&mut self) -> Answer {
        self.queue.take().ok_or(Failure::text("ERR DISCARD without MULTI"))?;
        self.watched = None;
        Ok(Reply::OK)
    }

    /// Keeps a command for EXEC.
    pub(crate) fn enqueue(&mut self, Call { spec, arguments }: Call) -> Answer {
        if spec.kind == Kind::Mode {
            return Err(Failure::text("ERR Command not allowed inside a transaction"));
        }
        if let Some(queue) = self.queue.as_mut().filter(|queue| !queue.is_aborted) {
            let bytes =
                arguments.iter().map(|argument| argument.len() + size_of::<Bytes>()).sum::<usize>()
                    + ITEM_OVERHEAD_BYTES;
            if queue.share.bytes() + bytes as u64 > self.node.service.limits().body_bytes_max as u64
            {
                return Err(Failure::Limit(
                    "the commands of the transaction are larger than max_body_bytes",
                ));
            }
            if !queue.share.grow(bytes as u64) {
                return Err(Reason::MemoryFull.into());
            }
            // Copies, or each would keep the buffer that it came in.
            queue.calls.push(Call {
                spec,
                arguments: arguments
                    .iter()
                    .map(|argument| Bytes::copy_from_slice(argument))
                    .collect(),
            });
        }
        Ok(Reply::status("QUEUED"))
    }

    /// A command between MULTI and EXEC was refused.
    pub(crate) fn abort(&mut self) {
        if let Some(queue) = &mut self.queue {
            (queue.calls, queue.is_aborted) = (Vec::new(), true);
            let _ = queue.share.set(0);
        }
    }

    pub(crate) fn watched(&mut self) -> &mut Watched {
        let budget = self.node.service.budget();
        self.watched.get_or_insert_with(|| {
            Box::new(Watched { keys: Vec::new(), is_broken: false, share: budget.nothing() })
        })
    }

    pub(crate) async fn watch(&mut self, session: &Session<'_>, names: &[Bytes]) -> Answer {
        if self.queue.is_some() {
            return Err(Failure::text("ERR WATCH inside MULTI is not allowed"));
        }
        let database = self.client.database;
        let watched = self.watched();
        let was_broken = std::mem::replace(&mut watched.is_broken, true);
        if watched.keys.len() + names.len() > BATCH_ITEMS_MAX {
            return Err(ViewError::TooManyKeys.into());
        }
        for name in names {
            let key = database.key(name)?;
            let entry = session
                .read_value(&key, Projection::Header, Consistency::Linearizable)
                .await?
                .entry;
            if !watched.share.grow((key.as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64) {
                return Err(Reason::MemoryFull.into());
            }
            watched.keys.push((key, entry.map(|entry| entry.header.revision)));
        }
        watched.is_broken = was_broken;
        Ok(Reply::OK)
    }

    /// Gives the one answer of EXEC.
    pub(crate) async fn exec(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
    ) -> Result<Answers, Failure> {
        let Queue { calls, share: _share, is_aborted } =
            *self.queue.take().ok_or(Failure::text("ERR EXEC without MULTI"))?;
        let (watched, is_broken) = self
            .watched
            .take()
            .map(|watched| (watched.keys, watched.is_broken))
            .unwrap_or_default();
        if is_aborted {
            return Err(Failure::text(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        if is_broken {
            return Ok(Answers::new(vec![Ok(Reply::NullArray)]));
        }
        let changes_client =
            calls.iter().any(|call| matches!(call.spec.kind, Kind::Session | Kind::Plain));
        let keys = watched.iter().map(|(key, _)| key.clone()).collect();
        let plan = Plan { calls: calls.into(), watched: keys, retries: RETRIES_MAX };
        let body = move |context: &mut Context<'_>, calls: &[Call]| {
            for (key, revision) in &watched {
                if !context.view.is_unchanged(key, *revision)? {
                    return Ok(Answers::new(vec![Ok(Reply::NullArray)]));
                }
            }
            let Answers { all, meter } =
                Answers::of(context, calls, |failure| !matches!(failure, Failure::Text(_)))?;
            let replies =
                all.into_iter().map(|answer| answer.unwrap_or_else(Failure::into_reply)).collect();
            Ok(Answers { all: vec![Ok(Reply::Array(replies))], meter })
        };
        let answers =
            self.transact(session, caller, plan, body).await?.ok_or(Reason::Contention)?;
        if changes_client {
            self.register();
        }
        Ok(answers)
    }
}
