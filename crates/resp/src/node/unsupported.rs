//! Logs each unsupported command once, because many applications hide the error from their users.

use std::collections::HashSet;

use parking_lot::Mutex;

use crate::limits::{COMMAND_NAME_BYTES_MAX, LOGGED_COMMANDS_MAX};

#[derive(Default)]
pub(crate) struct UnsupportedCommands(Mutex<HashSet<String>>);

impl UnsupportedCommands {
    /// Logs a name, which may be followed by a subcommand. Words that do not look like names are
    /// ignored, because they may be values or passwords.
    pub(crate) fn log(&self, words: &[&[u8]]) {
        let is_name = |word: &&[u8]| {
            (1..=COMMAND_NAME_BYTES_MAX).contains(&word.len())
                && word.iter().all(|byte| byte.is_ascii_alphabetic() || b"._-".contains(byte))
        };
        if !words.iter().all(is_name) {
            return;
        }
        let command = String::from_utf8_lossy(&words.join(&b' ')).to_ascii_uppercase();
        let mut logged = self.0.lock();
        if logged.len() < LOGGED_COMMANDS_MAX && logged.insert(command.clone()) {
            tracing::warn!(
                command,
                "a client sent an unsupported Redis command; check whether the application needs it"
            );
            if logged.len() == LOGGED_COMMANDS_MAX {
                tracing::warn!("further unsupported commands are not logged until a restart");
            }
        }
    }
}
