//! Copies one collection from a running Redis server, a page at a time.
//!
//! Hashes, sets and sorted sets are scanned, which returns every member that exists for the whole
//! scan. A stream is read by ID. A list can only be read by position, so a list that changes
//! between two pages is read again.

use std::{cmp::Ordering, collections::HashMap};

use kvstore_types::CollectionKind;
use redis::{Cmd, Value, cmd, pipe};

use super::{
    connection::{RedisConnection, parse_reply},
    elements::format_id,
    field_deadlines::FieldDeadlines,
    groups::copy_groups,
    visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor, StreamEntryId},
    writer::RedisWriter,
};
use crate::limits::{
    REDIS_FETCH_BYTES, REDIS_LIST_ATTEMPTS_MAX, REDIS_PAGE_ELEMENTS_MAX, REDIS_SORTED_BYTES_MAX,
};

/// The number of elements in the first page. Their size determines the length of the next page.
const FIRST_PAGE_ELEMENTS: usize = 32;

/// The position of a page. For a stream, the two numbers are an entry ID. For other types, the
/// first number is a scan cursor or a list index.
type PagePosition = (u64, u64);

const FIRST_POSITION: PagePosition = (0, 0);

/// Returns the command that reads the first page.
pub(super) fn first_request(key: &RedisKey, kind: CollectionKind) -> Cmd {
    request(key, kind, FIRST_POSITION, FIRST_PAGE_ELEMENTS)
}

fn request(key: &RedisKey, kind: CollectionKind, from: PagePosition, count: usize) -> Cmd {
    let mut command = cmd(match kind {
        CollectionKind::List => "LRANGE",
        CollectionKind::Stream => "XRANGE",
        CollectionKind::Hash => "HSCAN",
        CollectionKind::SortedSet => "ZSCAN",
        _ => "SSCAN",
    });
    command.arg(&key.name);

    let (start, _) = from;
    match kind {
        CollectionKind::List => {
            let last_index = start + count as u64 - 1;
            command.arg(start).arg(last_index)
        }
        CollectionKind::Stream => command.arg(format_id(from)).arg("+").arg("COUNT").arg(count),
        _ => command.arg(start).arg("COUNT").arg(count),
    };
    command
}

pub(super) struct RedisPage {
    pub(super) elements: Vec<RedisElement>,
    /// The position of the next page, or `None` if this page is the last one.
    next: Option<PagePosition>,
}

impl RedisPage {
    /// Parses the reply to [`first_request`].
    pub(super) fn parse_first(kind: CollectionKind, reply: Value) -> Result<Self, String> {
        Self::parse(kind, reply, FIRST_POSITION, FIRST_PAGE_ELEMENTS)
    }

    /// Parses the reply to [`request`].
    fn parse(
        kind: CollectionKind,
        reply: Value,
        from: PagePosition,
        count: usize,
    ) -> Result<Self, String> {
        match kind {
            CollectionKind::List => Self::parse_list_range(reply, from, count),
            CollectionKind::Stream => Self::parse_stream_range(reply, count),
            _ => Self::parse_scan(kind, reply),
        }
    }

    fn parse_list_range(
        reply: Value,
        (start, _): PagePosition,
        count: usize,
    ) -> Result<Self, String> {
        let members: Vec<Vec<u8>> = parse_reply(Some(reply))?;
        let is_full = members.len() >= count;

        Ok(Self {
            elements: members.into_iter().map(RedisElement::Member).collect(),
            next: is_full.then_some((start + count as u64, 0)),
        })
    }

    fn parse_stream_range(reply: Value, count: usize) -> Result<Self, String> {
        let mut elements = Vec::new();
        let mut next_id = None;

        for entry in parse_reply::<Vec<Value>>(Some(reply))? {
            let (id, fields): (String, Vec<Vec<u8>>) = parse_reply(Some(entry))?;
            let id = parse_id(&id).ok_or("an entry has an invalid ID")?;
            next_id = successor(id);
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

        Ok(Self { elements, next: (cursor != 0).then_some((cursor, 0)) })
    }

    fn bytes(&self) -> usize {
        self.elements.iter().map(RedisElement::bytes).sum()
    }

    /// Returns how many elements of this page's average size fit into the next reply.
    fn next_count(&self) -> usize {
        let fitting = REDIS_FETCH_BYTES * self.elements.len().max(1) / self.bytes().max(1);
        fitting.clamp(1, REDIS_PAGE_ELEMENTS_MAX)
    }
}

/// Orders the members of a sorted set by score and then by name. All other elements are equal.
fn by_score(left: &RedisElement, right: &RedisElement) -> Ordering {
    let (RedisElement::Scored(left, left_score), RedisElement::Scored(right, right_score)) =
        (left, right)
    else {
        return Ordering::Equal;
    };
    left_score.total_cmp(right_score).then_with(|| left.cmp(right))
}

fn parse_id(text: &str) -> Option<StreamEntryId> {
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

/// The result of reading part of a collection. The outer error stops the import. The inner error
/// affects only this key and explains why Redis did not return the collection.
type CopyResult<T> = anyhow::Result<Result<T, String>>;

pub(super) struct CollectionCopy<'a, 'w> {
    pub(super) connection: &'a mut RedisConnection,
    pub(super) writer: &'a mut RedisWriter<'w>,
    pub(super) key: &'a RedisKey,
    pub(super) kind: CollectionKind,
    pub(super) field_deadlines: &'a FieldDeadlines,
}

impl CollectionCopy<'_, '_> {
    /// Copies the collection, given its first page with any deadlines. Returns the bytes read.
    pub(super) fn run(mut self, first_page: Result<RedisPage, String>) -> anyhow::Result<u64> {
        self.writer.begin(self.key, self.kind)?;

        let mut bytes = 0;
        let copied = match first_page {
            Ok(page) if self.kind == CollectionKind::List && page.next.is_some() => {
                // The first page only provides the page size. The copy must read that page again,
                // after it has recorded the length and the ends of the list.
                self.copy_long_list(page.next_count(), &mut bytes)?
            }
            Ok(page) => self.copy_pages(page, &mut bytes)?,
            Err(error) => Err(error),
        };

        if let Err(reason) = copied {
            self.writer.abandon()?;
            self.writer.unsupported(self.key, &format!("cannot be read: {reason}"))?;
            return Ok(bytes);
        }

        let mut trailer = CollectionTrailer::default();
        if self.kind == CollectionKind::Stream {
            self.read_stream_info(&mut trailer)?;
        }
        self.writer.end(trailer)?;
        Ok(bytes)
    }

    fn fetch(&mut self, from: PagePosition, count: usize) -> CopyResult<RedisPage> {
        let reply = self.connection.run(&request(self.key, self.kind, from, count))?;
        match reply.and_then(|reply| RedisPage::parse(self.kind, reply, from, count)) {
            Ok(page) => self.with_deadlines(page),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Adds the deadlines to a page of a hash's fields.
    fn with_deadlines(&mut self, mut page: RedisPage) -> CopyResult<RedisPage> {
        let Some(command) = self.field_deadlines.request(&self.key.name, &page.elements) else {
            return Ok(Ok(page));
        };

        let reply = self.connection.run_all(pipe().add_command(command))?.pop();
        let now = self.writer.now_millis();
        Ok(self.field_deadlines.apply(&mut page.elements, reply, now).map(|()| page))
    }

    /// Copies `page` and all pages after it, and adds their size to `bytes`.
    ///
    /// The members of a sorted set are buffered and written in sorted runs. In the random order of
    /// a scan, each member would make the kvstore server rewrite one of its storage pages.
    fn copy_pages(&mut self, mut page: RedisPage, bytes: &mut u64) -> CopyResult<()> {
        let is_sorted_set = self.kind == CollectionKind::SortedSet;
        let mut pending = Vec::new();
        let mut pending_bytes = 0;

        loop {
            let count = page.next_count();
            let page_bytes = page.bytes() as u64;
            *bytes += page_bytes;
            pending_bytes += page_bytes;
            pending.append(&mut page.elements);

            let memory_bytes = pending_bytes + (pending.len() * size_of::<RedisElement>()) as u64;
            let keeps_buffering =
                is_sorted_set && page.next.is_some() && memory_bytes < REDIS_SORTED_BYTES_MAX;
            if !keeps_buffering {
                self.write_sorted(&mut pending)?;
                pending_bytes = 0;
            }

            let Some(next) = page.next else { return Ok(Ok(())) };
            page = match self.fetch(next, count)? {
                Ok(page) => page,
                Err(error) => return Ok(Err(error)),
            };
        }
    }

    /// Moves elements to the writer. Only the members of a sorted set change their order.
    fn write_sorted(&mut self, elements: &mut Vec<RedisElement>) -> anyhow::Result<()> {
        elements.sort_by(by_score);
        for element in elements.drain(..) {
            self.writer.element(element)?;
        }
        Ok(())
    }

    /// Copies a list. A copy that takes several pages starts over if the length, the first element
    /// or the last element has changed in the meantime.
    fn copy_long_list(&mut self, count: usize, bytes: &mut u64) -> CopyResult<()> {
        let name = &self.key.name;
        let mut length_and_ends = pipe();
        length_and_ends.cmd("LLEN").arg(name);
        length_and_ends.cmd("LINDEX").arg(name).arg(0);
        length_and_ends.cmd("LINDEX").arg(name).arg(-1);

        for _ in 0..REDIS_LIST_ATTEMPTS_MAX {
            let before = self.connection.run_all(&length_and_ends)?;
            let page = match self.fetch(FIRST_POSITION, count)? {
                Ok(page) => page,
                Err(error) => return Ok(Err(error)),
            };

            // A single `LRANGE` is atomic, so a list that fits in one page needs no comparison.
            let is_atomic = page.next.is_none();
            let copied = self.copy_pages(page, bytes)?;
            if copied.is_err() || is_atomic {
                return Ok(copied);
            }

            let after = self.connection.run_all(&length_and_ends)?;
            if after == before {
                return Ok(copied);
            }
            self.writer.restart();
        }

        Ok(Err(format!(
            "the list changed during each of {REDIS_LIST_ATTEMPTS_MAX} attempts; stop the programs \
             that write to it, or import an RDB file"
        )))
    }

    fn read_stream_info(&mut self, trailer: &mut CollectionTrailer) -> anyhow::Result<()> {
        let info = self.connection.run(cmd("XINFO").arg("STREAM").arg(&self.key.name))?;

        // Without XINFO, the last ID is that of the last entry.
        let mut info: HashMap<String, Value> = info.unwrap_or_default();
        let last_id = parse_reply::<String>(info.remove("last-generated-id"));
        trailer.last_id = last_id.ok().and_then(|id| parse_id(&id));

        let group_count = parse_reply::<u64>(info.remove("groups"));
        if group_count.is_ok_and(|count| count > 0) {
            copy_groups(self.connection, self.writer, &self.key.name, info)?;
        }
        Ok(())
    }
}
