//! Logs each unsupported command and option once, because many applications hide
//! the problem from their users.

use std::collections::HashSet;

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
