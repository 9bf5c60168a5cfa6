//! The effects of commands outside their view. A run that
//! [may guess](kvstore_structures::TransactionView::may_guess) postpones them until its result is final,
//! because a run on a wrong guess must leave no trace.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::Bytes;

use crate::{
    error::ExceededLimit,
    limits::POSTPONED_EFFECTS_BYTES_MAX,
    node::{
        state::RespNode,
        tracking::table::{KeyRead, TrackerId},
    },
};

pub(crate) enum SideEffect {
    TrackRead(TrackerId, KeyRead),
    LogScriptMessage(String),
    LogLimit(ExceededLimit),
    KeepLibraryVariables(VariableChanges),
    LogUnsupportedCommand(Bytes),
    /// The name of a command, and an option that it lacks.
    LogUnsupportedOption(&'static str, Bytes),
}

impl SideEffect {
    pub(crate) fn apply(self, node: &RespNode) {
        match self {
            Self::TrackRead(id, read) => node.tracker.table.lock().track(id, read),
            Self::LogScriptMessage(text) => log_script_message(&text),
            Self::LogLimit(limit) => limit.log(),
            Self::KeepLibraryVariables(changes) => changes.keep(),
            Self::LogUnsupportedCommand(name) => node.unsupported.log(&[&name]),
            Self::LogUnsupportedOption(command, option) => {
                node.unsupported.log_option(command, &option);
            }
        }
    }

    fn memory_bytes(&self) -> usize {
        let content_bytes = match self {
            Self::TrackRead(_, read) => read.key.as_bytes().len() + read.name.len(),
            Self::LogScriptMessage(text) => text.len(),
            Self::LogLimit(limit) => limit.text_bytes(),
            Self::KeepLibraryVariables(_) => 0,
            Self::LogUnsupportedCommand(bytes) | Self::LogUnsupportedOption(_, bytes) => {
                bytes.len()
            }
        };
        size_of::<Self>() + content_bytes
    }
}

/// The changes that a function may have made to its library's variables. They cannot be postponed or
/// undone, so dropping this value without applying it sets a flag that invalidates the variables.
pub(crate) struct VariableChanges(Option<Arc<AtomicBool>>);

impl VariableChanges {
    pub(crate) const fn new(is_invalid: Arc<AtomicBool>) -> Self {
        Self(Some(is_invalid))
    }

    fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for VariableChanges {
    fn drop(&mut self) {
        if let Some(is_invalid) = &self.0 {
            is_invalid.store(true, Relaxed);
        }
    }
}

pub(crate) fn log_script_message(text: &str) {
    tracing::debug!(target: SCRIPT_LOG, ?text, "log message from a script");
}

/// Returns whether the messages of `redis.log` reach the log.
pub(crate) fn logs_script_messages() -> bool {
    tracing::enabled!(target: SCRIPT_LOG, tracing::Level::DEBUG)
}

/// The target by which `--log` selects the messages of scripts.
const SCRIPT_LOG: &str = "kvstore_resp::lua::interpreter";

#[derive(Default)]
pub(crate) struct PostponedEffects {
    effects: Vec<SideEffect>,
    bytes: usize,
}

impl PostponedEffects {
    /// Returns `false` if the effects have become too large to keep.
    pub(super) fn try_add(&mut self, effect: SideEffect) -> bool {
        self.bytes += effect.memory_bytes();
        self.effects.push(effect);
        self.bytes <= POSTPONED_EFFECTS_BYTES_MAX
    }

    #[inline]
    pub(crate) fn apply(self, node: &RespNode) {
        for effect in self.effects {
            effect.apply(node);
        }
    }
}
