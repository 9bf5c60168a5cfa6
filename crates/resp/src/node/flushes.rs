//! Tracks the flushes that are too large for one transaction, so that waiting flushes share their work.
//!
//! A *pass* lists the keys once, and deletes them in batches (`execution/removals/flush_task.rs`). A flush
//! cannot join a running pass, which may have gone past keys that were written since. All flushes
//! of one token and database that arrive during a pass share the next one instead. A client that
//! keeps retrying therefore never has two passes running at once.

use std::{collections::hash_map::Entry, sync::Arc};

use foldhash::HashMap;
use kvstore_service::{Caller, DeletionAudit, FlushStart};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{data::databases::DatabaseNumber, error::CommandError};

/// The result of a pass, or `None` until it has ended.
pub(crate) type PassResult = Option<Result<(), CommandError>>;

pub(crate) struct FlushPass {
    pub(crate) caller: Arc<Caller>,
    pub(crate) databases: Vec<DatabaseNumber>,
    /// The start of the last flush. The pass spares the keys that were created since.
    pub(crate) start: FlushStart,
    /// The audit lines name the client of the first flush.
    pub(crate) audit: DeletionAudit,
    pub(crate) result: watch::Sender<PassResult>,
}

/// What flushes must have in common to share a pass.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct FlushTarget {
    /// The name and the permissions of the token.
    caller: Vec<u8>,
    databases: Vec<u8>,
}

impl FlushPass {
    pub(crate) fn target(&self) -> FlushTarget {
        FlushTarget {
            caller: self.caller.encode(),
            databases: self.databases.iter().map(|database| database.number()).collect(),
        }
    }
}

/// The targets that have a running pass, each with the pass that is waiting, if there is one.
#[derive(Default)]
pub(crate) struct Flushes(Mutex<HashMap<FlushTarget, Option<FlushPass>>>);

impl Flushes {
    /// Returns the receiver for the result of the pass that does this work. Also returns the pass
    /// itself if no other one is running, in which case the caller must run it.
    pub(crate) fn submit(
        &self,
        pass: FlushPass,
    ) -> (watch::Receiver<PassResult>, Option<FlushPass>) {
        let target = pass.target();
        match self.0.lock().entry(target) {
            Entry::Occupied(mut running) => {
                let start = pass.start;
                let waiting = running.get_mut().get_or_insert(pass);
                waiting.start = waiting.start.max(start);
                (waiting.result.subscribe(), None)
            }
            Entry::Vacant(idle) => {
                idle.insert(None);
                (pass.result.subscribe(), Some(pass))
            }
        }
    }

    /// Ends the running pass. Returns the pass that was waiting, which the caller must run.
    pub(crate) fn next_pass(&self, target: &FlushTarget) -> Option<FlushPass> {
        let mut targets = self.0.lock();
        let waiting = targets.get_mut(target).and_then(Option::take);
        if waiting.is_none() {
            targets.remove(target);
        }
        waiting
    }

    /// Ends the running pass, and drops the waiting one.
    pub(crate) fn abandon(&self, target: &FlushTarget) {
        self.0.lock().remove(target);
    }
}
