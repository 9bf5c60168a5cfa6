//! Logs a limit that has failed a command. The error's constructor has no access to the command's
//! context, so the thread holds the message back while the command may be running on a wrong guess.

use std::cell::RefCell;

use kvstore_service::{log_limit_once, log_setting_once};

thread_local! {
    /// This is `Some` while [`hold_exceeded_limits`] runs.
    static HELD: RefCell<Option<Vec<ExceededLimit>>> = const { RefCell::new(None) };
}

pub(crate) enum ExceededLimit {
    Fixed { name: &'static str, text: String },
    StringSize,
}

impl ExceededLimit {
    pub(crate) fn log(&self) {
        match self {
            Self::Fixed { name, text } => log_limit_once(name, text),
            Self::StringSize => {
                log_setting_once("--max-value-bytes", &"a string would exceed max_value_bytes");
            }
        }
    }

    pub(super) fn log_or_hold(self) {
        HELD.with_borrow_mut(|held| match held {
            Some(held) if held.iter().any(|other| other.name() == self.name()) => {}
            Some(held) => held.push(self),
            None => self.log(),
        });
    }

    pub(crate) const fn text_bytes(&self) -> usize {
        if let Self::Fixed { text, .. } = self { text.len() } else { 0 }
    }

    const fn name(&self) -> Option<&'static str> {
        if let Self::Fixed { name, .. } = self { Some(name) } else { None }
    }
}

/// Runs a command, and returns the limits that it has exceeded instead of logging them.
pub(crate) fn hold_exceeded_limits<T>(command: impl FnOnce() -> T) -> (T, Vec<ExceededLimit>) {
    let _outer = OuterLimits(HELD.replace(Some(Vec::new())));
    let result = command();
    (result, HELD.take().unwrap_or_default())
}

/// Restores what the thread held before a command, even if that command panics.
struct OuterLimits(Option<Vec<ExceededLimit>>);

impl Drop for OuterLimits {
    fn drop(&mut self) {
        HELD.set(self.0.take());
    }
}
