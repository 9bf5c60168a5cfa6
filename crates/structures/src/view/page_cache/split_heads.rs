//! Remembers where the elements of recently used inline heads are. Finding them is the largest cost
//! of a command on a small collection, and a transaction often has several commands for one key,
//! as in a pipelined sliding-window rate limiter.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::{
    formats::{
        head::{CollectionHead, HeadBody},
        inline::InlineElements,
    },
    limits::{SPLIT_HEAD_ELEMENTS_MIN, SPLIT_HEADS_MAX},
};

/// Heads are identified by the address of their buffer, which this keeps alive. An entry therefore
/// stays correct after a write or a rollback.
#[derive(Default)]
pub(crate) struct SplitHeads(VecDeque<(Bytes, InlineElements)>);

impl SplitHeads {
    pub(crate) fn get(&self, bytes: &[u8]) -> Option<InlineElements> {
        let (_, elements) = self.0.iter().find(|(known, _)| std::ptr::eq(&**known, bytes))?;
        Some(elements.clone())
    }

    /// Adds a head that was decoded from `bytes` or encoded as `bytes`.
    pub(crate) fn insert(&mut self, bytes: &Bytes, head: &CollectionHead) {
        if let HeadBody::Inline(elements) = &head.body
            && elements.len() >= SPLIT_HEAD_ELEMENTS_MIN
        {
            self.0.truncate(SPLIT_HEADS_MAX - 1);
            self.0.push_front((bytes.clone(), elements.clone()));
        }
    }
}
