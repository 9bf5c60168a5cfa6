//! Builds the reply of `KEYS` and `SCAN` from the listed keys whose original names match a pattern.
//! A name that is too long for a key is stored under a *shortened* key, and needs a separate read.
//!
//! The caller passes each listed key to `add`, which matches a name at once if it can. The caller
//! then calls `add_long_names` for the keys that had to wait, and finally `into_reply`.

use bytes::Bytes;
use kvstore_structures::TransactionValue;
use kvstore_types::{CollectionKind, Key, redis_names::is_shortened};

use crate::{
    data::{databases::DatabaseNumber, deadline::Deadline, glob::Glob},
    error::CommandError,
    handler::command::CommandContext,
    limits::KEYS_BYTES_MAX,
    protocol::reply::Reply,
};

pub(super) struct MatchingNames<'a> {
    pattern: Glob<'a>,
    database: DatabaseNumber,
    deadline: &'a Deadline,
    names: Vec<Reply>,
    name_bytes: usize,
    charged_bytes: usize,
    /// The keys from the first shortened one on. The later keys wait too, so that the names stay in
    /// key order and a scan can end after any of them without returning a name twice.
    waiting: Vec<Key>,
    /// The waiting keys that are left out if all of their fields have expired.
    hashes: Vec<Key>,
}

impl<'a> MatchingNames<'a> {
    pub(super) fn new<'c: 'a>(pattern: Glob<'a>, context: &CommandContext<'c>) -> Self {
        Self {
            pattern,
            database: context.client.database,
            deadline: context.deadline,
            names: Vec::new(),
            name_bytes: 0,
            charged_bytes: 0,
            waiting: Vec::new(),
            hashes: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, key: &Key) -> Result<(), CommandError> {
        if self.waiting.is_empty() && !is_shortened(key.as_str()) {
            return self.add_name(self.database.name(key));
        }
        self.waiting.push(key.clone());
        Ok(())
    }

    /// Like [`Self::add`], but leaves out a hash whose fields have all expired. Such a hash must wait,
    /// because a listing does not show its fields.
    pub(super) fn add_if_live(
        &mut self,
        key: &Key,
        content: &TransactionValue,
    ) -> Result<(), CommandError> {
        if CollectionKind::of(content.media_type.as_ref()) != Some(CollectionKind::Hash) {
            return self.add(key);
        }

        if self.may_match(key)? {
            self.hashes.push(key.clone());
            self.waiting.push(key.clone());
        }
        Ok(())
    }

    /// Returns `false` if the key's name is known not to match.
    pub(super) fn may_match(&self, key: &Key) -> Result<bool, CommandError> {
        if is_shortened(key.as_str()) {
            return Ok(true);
        }
        self.pattern.matches_with_deadline(self.database.name(key).as_ref(), self.deadline)
    }

    /// Reads and matches the names of the waiting keys. If it stops because it has read
    /// `bytes_max`, it returns the last key that it has covered.
    pub(super) fn add_long_names(
        &mut self,
        context: &mut CommandContext<'_>,
        bytes_max: usize,
    ) -> Result<Option<Key>, CommandError> {
        let mut waiting = std::mem::take(&mut self.waiting);
        // The keys that this transaction has written are listed after the others.
        waiting.sort_unstable();

        let mut expired = context.view.expired_among_listed(&std::mem::take(&mut self.hashes))?;
        expired.sort_unstable();
        waiting.retain(|key| expired.binary_search(key).is_err());

        let mut keys = waiting.iter();
        let mut bytes = 0;
        // Each read may return the names of only the first few keys.
        while keys.len() > 0 {
            context.check_deadline()?;
            let names = context.view.original_names(keys.as_slice())?;
            for (name, key) in names.into_iter().zip(&mut keys) {
                let name = name.unwrap_or_else(|| self.database.name(key).into());
                bytes += name.len();
                self.add_name(name)?;
                if bytes >= bytes_max {
                    return Ok(Some(key.clone()));
                }
            }
        }

        Ok(None)
    }

    /// Charges the names so far to the reply budget.
    pub(super) fn charge(&mut self, context: &mut CommandContext<'_>) -> Result<(), CommandError> {
        let bytes = self.name_bytes + self.names.len() * size_of::<Reply>();
        let uncharged = bytes - self.charged_bytes;
        self.charged_bytes = bytes;
        context.charge(uncharged)
    }

    pub(super) fn into_reply(self) -> Reply {
        Reply::Array(self.names)
    }

    fn add_name(&mut self, name: impl AsRef<[u8]> + Into<Bytes>) -> Result<(), CommandError> {
        if self.pattern.matches_with_deadline(name.as_ref(), self.deadline)? {
            self.name_bytes += name.as_ref().len();
            self.names.push(Reply::bulk(name));
        }

        if self.name_bytes > KEYS_BYTES_MAX {
            return Err(CommandError::Limit(
                "too many keys match; use SCAN for more than 16 MiB of names",
            ));
        }
        Ok(())
    }
}
