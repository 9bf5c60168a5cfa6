//! Logs each unsupported command, option and keyspace event once, because many applications hide
//! the problem from their users.

use std::collections::HashSet;

use kvstore_types::glob;
use parking_lot::Mutex;

use crate::limits::{COMMAND_NAME_BYTES_MAX, LOGGED_COMMANDS_MAX, OPTION_NAME_BYTES_MAX};

#[derive(Default)]
pub(crate) struct UnsupportedCommands(Mutex<HashSet<String>>);

impl UnsupportedCommands {
    /// Logs a name, which may be followed by a subcommand. Words that do not look like names are
    /// ignored, because they may be values or passwords.
    pub(crate) fn log(&self, words: &[&[u8]]) {
        if !words.iter().all(|word| looks_like_name(word, COMMAND_NAME_BYTES_MAX)) {
            return;
        }

        let command = String::from_utf8_lossy(&words.join(&b' ')).to_ascii_uppercase();
        // Libraries send this to every server, and work without it.
        if command == "CLIENT MAINT_NOTIFICATIONS" {
            return;
        }

        self.log_once(&command);
    }

    /// Logs an option or a setting that a supported command lacks, such as `SET IFEQ`.
    pub(crate) fn log_option(&self, command: &str, option: &[u8]) {
        if looks_like_name(option, OPTION_NAME_BYTES_MAX) {
            let option = String::from_utf8_lossy(option).to_ascii_uppercase();
            self.log_once(&format!("{command} {option}"));
        }
    }

    /// Logs a subscription to keyspace events that are never sent.
    pub(crate) fn log_if_missing_event(&self, topic: &[u8]) {
        // The topic has the form `__keyevent@0__:event`, and the event may be a pattern.
        let event = topic
            .strip_prefix(b"__keyevent@")
            .and_then(|rest| rest.splitn(2, |byte| *byte == b':').nth(1));
        let Some(event) = event.filter(|event| event.len() <= COMMAND_NAME_BYTES_MAX) else {
            return;
        };

        // Nothing is ever evicted, so a subscriber to `evicted` misses nothing.
        let reported_events = ["set", "del", "expired", "evicted"];
        if reported_events.iter().any(|name| glob::matches(event, name.as_bytes())) {
            return;
        }

        let event = String::from_utf8_lossy(event);
        if self.claim_log_entry(&format!("event {event}")) {
            tracing::warn!(
                event = &*event,
                "a client subscribed to a keyspace event that is never sent; the only events are \
                 set, del and expired"
            );
        }
    }

    fn log_once(&self, command: &str) {
        if self.claim_log_entry(command) {
            tracing::warn!(
                command,
                "a client sent an unsupported Redis command; check whether the application needs it"
            );
        }
    }

    /// Records a name as logged. Returns `false` if it already was, or if the limit has been
    /// reached.
    fn claim_log_entry(&self, name: &str) -> bool {
        let mut logged = self.0.lock();
        if logged.len() >= LOGGED_COMMANDS_MAX {
            return false;
        }

        let is_first = logged.insert(name.to_owned());
        if is_first && logged.len() == LOGGED_COMMANDS_MAX {
            tracing::warn!("further unsupported commands are not logged until a restart");
        }
        is_first
    }
}

fn looks_like_name(word: &[u8], bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&word.len())
        && word.iter().all(|byte| byte.is_ascii_alphabetic() || b"._-".contains(byte))
}
