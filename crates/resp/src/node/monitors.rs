//! The connections that have sent `MONITOR`, and their queues of lines. A client never waits for a
//! monitor. If a line does not fit into a monitor's queue, that monitor ends.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use kvstore_service::{Budget, Caller, Permission, Session};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::{
    error::CommandError,
    limits::{MONITOR_QUEUE_BYTES_MAX, MONITORS_MAX},
};

/// The memory that a queued line uses in addition to its text.
const LINE_OVERHEAD_BYTES: usize = 160;

/// The monitors of a node.
#[derive(Default)]
pub(crate) struct Monitors {
    /// Whether `list` has elements, so that commands take no lock if there is no monitor.
    is_active: AtomicBool,
    list: Mutex<Vec<Arc<MonitorSender>>>,
    /// Each `MonitorReceiver` holds a clone, so the reference count tracks the number of monitors.
    /// A monitor that has missed a line still holds its queue, so it counts toward `MONITORS_MAX`
    /// until its connection ends.
    slots: Arc<()>,
}

/// The end of a monitor's queue that other connections write to.
pub(crate) struct MonitorSender {
    pub(crate) caller: Arc<Caller>,
    pub(crate) reads_all_keys: bool,
    /// Limits the size of the queue.
    budget: Budget,
    /// `None` after a line did not fit.
    lines: Mutex<Option<UnboundedSender<Bytes>>>,
}

/// The end of a monitor's queue that its own connection reads from.
pub(crate) struct MonitorReceiver {
    pub(crate) caller: Arc<Caller>,
    /// The channel is closed if the monitor has missed a line.
    pub(crate) lines: UnboundedReceiver<Bytes>,
    _slot: Arc<()>,
}

impl Monitors {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Adds a monitor, which ends when the returned value is dropped.
    pub(crate) fn add(
        &self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        budget: &Budget,
    ) -> Result<MonitorReceiver, CommandError> {
        session.check(Permission::Admin)?;
        // The empty prefix matches every key.
        let reads_all_keys = caller.prefixes(Permission::Read)?.contains(&"");

        let mut list = self.list.lock();
        list.retain(|monitor| monitor.is_open());
        // One reference is `self.slots` itself.
        let monitors = Arc::strong_count(&self.slots) - 1;
        if monitors >= MONITORS_MAX {
            return Err(format!(
                "ERR this node already has {MONITORS_MAX} monitors; close one of them first"
            )
            .into());
        }

        // Even if all monitors stall, half of the budget remains for subscribers.
        let queue_bytes = MONITOR_QUEUE_BYTES_MAX.min(budget.limit() / 2 / MONITORS_MAX as u64);
        let (sender, lines) = unbounded_channel();
        list.push(Arc::new(MonitorSender {
            caller: Arc::clone(caller),
            reads_all_keys,
            budget: budget.sub_budget(queue_bytes),
            lines: Mutex::new(Some(sender)),
        }));

        self.is_active.store(true, Ordering::Relaxed);
        Ok(MonitorReceiver { caller: Arc::clone(caller), lines, _slot: Arc::clone(&self.slots) })
    }

    /// Forgets the monitors that have ended, and returns the others.
    pub(crate) fn open(&self) -> Vec<Arc<MonitorSender>> {
        let mut list = self.list.lock();
        list.retain(|monitor| monitor.is_open());
        self.is_active.store(!list.is_empty(), Ordering::Relaxed);
        list.clone()
    }
}

impl MonitorSender {
    /// Queues a line. If the line does not fit, closes the queue, which ends the monitor.
    pub(crate) fn send(&self, line: &Bytes) {
        let mut lines = self.lines.lock();
        let reservation = self.budget.reserve((line.len() + LINE_OVERHEAD_BYTES) as u64);
        match (&*lines, reservation) {
            (Some(sender), Some(reservation)) => {
                drop(sender.send(reservation.attach(line.clone())))
            }
            _ => *lines = None,
        }
    }

    fn is_open(&self) -> bool {
        self.lines.lock().as_ref().is_some_and(|sender| !sender.is_closed())
    }
}
