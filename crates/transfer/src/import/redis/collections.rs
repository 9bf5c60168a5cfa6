//! Copies one collection from a running Redis server, a page at a time.
//!
//! Hashes, sets and sorted sets are scanned, which returns every member that exists for the whole
//! scan. A stream is read by ID. A list can only be read by position, so a list that changes
//! between two pages is read again.

use anyhow::Context;
use kvstore_types::CollectionKind;
use redis::{Value, pipe};

use super::{
    connection::{RedisConnection, check_key_error, parse_reply},
    field_deadlines::FieldDeadlines,
    groups::{StreamReading, read_groups},
    page::{PageError, PageRequest, RedisPage},
    sorted_run::SortedRun,
    visitor::{CollectionTrailer, RedisKey, RedisVisitor},
    writer::{HAS_MEMBER_TTLS, RedisWriter, describe},
};
use crate::{import::record::ParsedLine, limits::REDIS_LIST_ATTEMPTS_MAX};

pub(super) struct CollectionCopy<'a, 'w> {
    pub(super) connection: &'a mut RedisConnection,
    pub(super) writer: &'a mut RedisWriter<'w>,
    pub(super) key: &'a RedisKey,
    pub(super) kind: CollectionKind,
    pub(super) field_deadlines: &'a FieldDeadlines,
    /// The size of the elements that have been read so far.
    pub(super) bytes_read: u64,
}

enum CopyError {
    /// Redis has replied with this error.
    Rejected(String),
    /// The collection cannot be copied, for this reason. The import can continue.
    Unsupported(String),
    /// The stream was deleted or has expired while it was read.
    Vanished,
    /// The import must stop.
    Fatal(anyhow::Error),
}

impl From<anyhow::Error> for CopyError {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(error)
    }
}

impl From<PageError> for CopyError {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Rejected(error) => Self::Rejected(error),
            PageError::MemberTtls => Self::Unsupported(HAS_MEMBER_TTLS.to_owned()),
        }
    }
}

impl CollectionCopy<'_, '_> {
    /// Copies the collection, given its first page with any deadlines. Returns the bytes read.
    pub(super) fn run(mut self, first_page: Result<RedisPage, PageError>) -> anyhow::Result<u64> {
        let key = self.key;
        self.writer.begin(key, self.kind)?;

        match self.copy_elements(first_page).and_then(|()| self.copy_trailer()) {
            Ok(trailer) => self.writer.end(trailer)?,
            Err(CopyError::Rejected(error)) => {
                check_key_error(&error)
                    .with_context(|| describe(key.database, &key.name, "cannot be read"))?;
                self.writer.abandon()?;
                self.writer.unsupported(key, &format!("cannot be read: {error}"))?;
            }
            Err(CopyError::Unsupported(reason)) => {
                self.writer.abandon()?;
                self.writer.unsupported(key, &reason)?;
            }
            Err(CopyError::Vanished) => {
                self.writer.abandon()?;
                self.writer.push(ParsedLine::Blank)?;
            }
            Err(CopyError::Fatal(error)) => return Err(error),
        }
        Ok(self.bytes_read)
    }

    fn copy_elements(&mut self, first_page: Result<RedisPage, PageError>) -> Result<(), CopyError> {
        let page = first_page?;
        if self.kind == CollectionKind::List && page.next.is_some() {
            // The first page only provides the page size. The copy must read that page again,
            // after it has recorded the length and the ends of the list.
            return self.copy_long_list(page.next_count(self.connection.reply_size));
        }
        self.copy_pages(page)
    }

    /// Copies `page` and all pages after it. The pages of a sorted set are written in larger runs.
    fn copy_pages(&mut self, mut page: RedisPage) -> Result<(), CopyError> {
        let mut run = SortedRun::default();

        loop {
            let count = page.next_count(self.connection.reply_size);
            self.bytes_read += page.bytes() as u64;
            run.extend(page.elements);

            let Some(from) = page.next else { break };
            if self.kind != CollectionKind::SortedSet || run.is_full() {
                run.flush(self.writer)?;
            }
            page = self.fetch(&PageRequest { kind: self.kind, from, count })?;
        }

        Ok(run.flush(self.writer)?)
    }

    /// Copies a list. A copy that takes several pages starts over if the length, the first element
    /// or the last element has changed in the meantime.
    fn copy_long_list(&mut self, count: usize) -> Result<(), CopyError> {
        for _ in 0..REDIS_LIST_ATTEMPTS_MAX {
            let before = self.length_and_ends()?;
            let page = self.fetch(&PageRequest::first(self.kind, count))?;

            // A single `LRANGE` is atomic, so a list that fits in one page needs no comparison.
            if page.next.is_none() {
                return self.copy_pages(page);
            }

            self.copy_pages(page)?;
            let after = self.length_and_ends()?;
            if after == before {
                return Ok(());
            }
            self.writer.restart();
        }

        Err(CopyError::Unsupported(format!(
            "cannot be read: the list changed during each of {REDIS_LIST_ATTEMPTS_MAX} attempts; \
             stop the programs that write to it, or import an RDB file"
        )))
    }

    fn length_and_ends(&mut self) -> Result<Vec<Value>, CopyError> {
        let name = &self.key.name;
        let mut pipeline = pipe();
        pipeline.cmd("LLEN").arg(name);
        pipeline.cmd("LINDEX").arg(name).arg(0);
        pipeline.cmd("LINDEX").arg(name).arg(-1);

        let replies = self.connection.run_all(&pipeline)?.into_iter();
        replies.map(|reply| parse_reply(Some(reply)).map_err(CopyError::Rejected)).collect()
    }

    /// Reads a page. The fields of a hash get their deadlines.
    fn fetch(&mut self, request: &PageRequest) -> Result<RedisPage, CopyError> {
        let reply = self.connection.run(&request.command(self.key))?;
        let mut page =
            reply.and_then(|reply| request.parse_reply(reply)).map_err(CopyError::Rejected)?;

        let command = self.field_deadlines.request(&self.key.name, self.kind, &page.elements);
        if let Some(command) = command {
            let reply = self.connection.run_all(pipe().add_command(command))?.pop();
            self.field_deadlines.apply(&mut page.elements, reply, self.writer.now_millis())?;
        }
        Ok(page)
    }

    /// Copies the consumer groups of a stream, and returns its last ID.
    fn copy_trailer(&mut self) -> Result<CollectionTrailer, CopyError> {
        if self.kind != CollectionKind::Stream {
            return Ok(CollectionTrailer::default());
        }

        match read_groups(self.connection, self.key, &mut |record| {
            self.writer.group_record(record)
        })? {
            StreamReading::Complete(trailer) => Ok(trailer),
            StreamReading::Vanished => Err(CopyError::Vanished),
            StreamReading::Interrupted(error) => Err(CopyError::Rejected(error)),
        }
    }
}
