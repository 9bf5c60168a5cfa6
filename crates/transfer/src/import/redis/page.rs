//! Builds the Redis command that reads one page of a collection, and parses its reply.

use kvstore_types::CollectionKind;
use redis::{Cmd, Value, cmd};

use super::{
    connection::{ReplySize, parse_reply},
    elements::format_id,
    limits::PAGE_GROWTH_MAX,
    visitor::{RedisElement, RedisKey, StreamEntryId},
};
use crate::limits::REDIS_PAGE_ELEMENTS_MAX;

/// The number of elements in the first page. Their size determines the length of the next page.
pub(super) const FIRST_PAGE_ELEMENTS: usize = 32;

/// Why a page cannot be copied.
pub(super) enum PageError {
    /// Redis has replied with this error, or with something unexpected.
    Rejected(String),
    MemberTtls,
}

impl From<String> for PageError {
    fn from(error: String) -> Self {
        Self::Rejected(error)
    }
}

pub(super) struct PageRequest {
    pub(super) kind: CollectionKind,
    pub(super) from: PagePosition,
    pub(super) count: usize,
}

#[derive(Clone, Copy)]
pub(super) enum PagePosition {
    ListIndex(u64),
    StreamId(StreamEntryId),
    /// The cursor of a hash, set or sorted set.
    ScanCursor(u64),
}

impl PageRequest {
    pub(super) const fn first(kind: CollectionKind, count: usize) -> Self {
        let from = match kind {
            CollectionKind::List => PagePosition::ListIndex(0),
            CollectionKind::Stream => PagePosition::StreamId((0, 0)),
            _ => PagePosition::ScanCursor(0),
        };
        Self { kind, from, count }
    }

    pub(super) fn command(&self, key: &RedisKey) -> Cmd {
        let mut command = cmd(match self.kind {
            CollectionKind::List => "LRANGE",
            CollectionKind::Stream => "XRANGE",
            CollectionKind::Hash => "HSCAN",
            CollectionKind::SortedSet => "ZSCAN",
            _ => "SSCAN",
        });
        command.arg(&key.name);

        match self.from {
            PagePosition::ListIndex(start) => {
                let last_index = start + self.count as u64 - 1;
                command.arg(start).arg(last_index)
            }
            PagePosition::StreamId(id) => {
                command.arg(format_id(id)).arg("+").arg("COUNT").arg(self.count)
            }
            PagePosition::ScanCursor(cursor) => command.arg(cursor).arg("COUNT").arg(self.count),
        };
        command
    }

    pub(super) fn parse_reply(&self, reply: Value) -> Result<RedisPage, String> {
        match self.from {
            PagePosition::ListIndex(start) => RedisPage::parse_list_range(reply, start, self.count),
            PagePosition::StreamId(_) => RedisPage::parse_stream_range(reply, self.count),
            PagePosition::ScanCursor(_) => RedisPage::parse_scan(self.kind, reply),
        }
    }
}

pub(super) struct RedisPage {
    pub(super) elements: Vec<RedisElement>,
    /// The position of the next page, or `None` if this page is the last one.
    pub(super) next: Option<PagePosition>,
}

impl RedisPage {
    fn parse_list_range(reply: Value, start: u64, count: usize) -> Result<Self, String> {
        let members: Vec<Vec<u8>> = parse_reply(Some(reply))?;
        let is_full = members.len() >= count;

        Ok(Self {
            elements: members.into_iter().map(RedisElement::Member).collect(),
            next: is_full.then_some(PagePosition::ListIndex(start + count as u64)),
        })
    }

    fn parse_stream_range(reply: Value, count: usize) -> Result<Self, String> {
        let mut elements = Vec::new();
        let mut next_id = None;

        for entry in parse_reply::<Vec<Value>>(Some(reply))? {
            let (id, fields): (String, Vec<Vec<u8>>) = parse_reply(Some(entry))?;
            let id = parse_id(&id).ok_or("an entry has an invalid ID")?;
            next_id = successor(id).map(PagePosition::StreamId);
            elements.push(RedisElement::Entry(id, fields));
        }

        let is_full = elements.len() >= count;
        Ok(Self { elements, next: if is_full { next_id } else { None } })
    }

    fn parse_scan(kind: CollectionKind, reply: Value) -> Result<Self, String> {
        let (cursor, texts): (u64, Vec<Vec<u8>>) = parse_reply(Some(reply))?;
        let mut texts = texts.into_iter();

        let mut elements = Vec::new();
        while let Some(member) = texts.next() {
            let element = match kind {
                CollectionKind::Hash => {
                    RedisElement::Field(member, texts.next().ok_or("a field has no value")?)
                }
                CollectionKind::SortedSet => {
                    let score =
                        texts.next().and_then(|text| str::from_utf8(&text).ok()?.parse().ok());
                    RedisElement::Scored(member, score.ok_or("a member has an invalid score")?)
                }
                _ => RedisElement::Member(member),
            };
            elements.push(element);
        }

        Ok(Self { elements, next: (cursor != 0).then_some(PagePosition::ScanCursor(cursor)) })
    }

    pub(super) fn bytes(&self) -> usize {
        self.elements.iter().map(RedisElement::bytes).sum()
    }

    /// Returns how many elements of this page's average size fit into the next reply.
    pub(super) fn next_count(&self, reply_size: ReplySize) -> usize {
        let count = self.elements.len().max(1);
        let mut fitting = reply_size.bytes() * count / self.bytes().max(1);
        if reply_size.is_reduced() {
            // A few elements say little about the size of the others.
            fitting = fitting.min(count * PAGE_GROWTH_MAX);
        }
        fitting.clamp(1, REDIS_PAGE_ELEMENTS_MAX)
    }
}

pub(super) fn parse_id(text: &str) -> Option<StreamEntryId> {
    let (milliseconds, sequence) = text.split_once('-')?;
    Some((milliseconds.parse().ok()?, sequence.parse().ok()?))
}

/// Returns the smallest ID that is greater than this one, if there is one.
fn successor((milliseconds, sequence): StreamEntryId) -> Option<StreamEntryId> {
    match sequence.checked_add(1) {
        Some(sequence) => Some((milliseconds, sequence)),
        None => Some((milliseconds.checked_add(1)?, 0)),
    }
}
