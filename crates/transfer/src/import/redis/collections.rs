//! Copies one collection from a running Redis server, a page at a time.
//!
//! Hashes, sets and sorted sets are scanned, which returns every member that exists for the whole
//! scan. A stream is read by ID. A list can only be read by position, so a list that changes
//! between two pages is read again.

use std::collections::HashMap;

use kvstore_types::CollectionKind;
use redis::{Value, cmd, pipe};

use super::{
    connection::{RedisConnection, parse_reply},
    field_deadlines::FieldDeadlines,
    groups::copy_groups,
    page::{PageRequest, RedisPage, parse_id},
    sorted_run::SortedRun,
    visitor::{CollectionTrailer, RedisKey, RedisVisitor},
    writer::RedisWriter,
};
use crate::limits::REDIS_LIST_ATTEMPTS_MAX;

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
    /// Redis did not return this collection, for this reason. The import can continue.
    Unreadable(String),
    /// The import must stop.
    Fatal(anyhow::Error),
}

impl From<anyhow::Error> for CopyError {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(error)
    }
}

impl CollectionCopy<'_, '_> {
    /// Copies the collection, given its first page with any deadlines. Returns the bytes read.
    pub(super) fn run(mut self, first_page: Result<RedisPage, String>) -> anyhow::Result<u64> {
        self.writer.begin(self.key, self.kind)?;

        match self.copy_elements(first_page) {
            Ok(()) => {
                let trailer = match self.kind {
                    CollectionKind::Stream => self.copy_stream_metadata()?,
                    _ => CollectionTrailer::default(),
                };
                self.writer.end(trailer)?;
            }
            Err(CopyError::Unreadable(reason)) => {
                self.writer.abandon()?;
                self.writer.unsupported(self.key, &format!("cannot be read: {reason}"))?;
            }
            Err(CopyError::Fatal(error)) => return Err(error),
        }
        Ok(self.bytes_read)
    }

    fn copy_elements(&mut self, first_page: Result<RedisPage, String>) -> Result<(), CopyError> {
        let page = first_page.map_err(CopyError::Unreadable)?;
        if self.kind == CollectionKind::List && page.next.is_some() {
            // The first page only provides the page size. The copy must read that page again,
            // after it has recorded the length and the ends of the list.
            return self.copy_long_list(page.next_count());
        }
        self.copy_pages(page)
    }

    /// Copies `page` and all pages after it. The pages of a sorted set are written in larger runs.
    fn copy_pages(&mut self, mut page: RedisPage) -> Result<(), CopyError> {
        let mut run = SortedRun::default();

        loop {
            let count = page.next_count();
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
        let name = &self.key.name;
        let mut length_and_ends = pipe();
        length_and_ends.cmd("LLEN").arg(name);
        length_and_ends.cmd("LINDEX").arg(name).arg(0);
        length_and_ends.cmd("LINDEX").arg(name).arg(-1);

        for _ in 0..REDIS_LIST_ATTEMPTS_MAX {
            let before = self.connection.run_all(&length_and_ends)?;
            let page = self.fetch(&PageRequest { count, ..PageRequest::first(self.kind) })?;

            // A single `LRANGE` is atomic, so a list that fits in one page needs no comparison.
            if page.next.is_none() {
                return self.copy_pages(page);
            }

            self.copy_pages(page)?;
            let after = self.connection.run_all(&length_and_ends)?;
            if after == before {
                return Ok(());
            }
            self.writer.restart();
        }

        Err(CopyError::Unreadable(format!(
            "the list changed during each of {REDIS_LIST_ATTEMPTS_MAX} attempts; stop the programs \
             that write to it, or import an RDB file"
        )))
    }

    /// Reads a page. The fields of a hash get their deadlines.
    fn fetch(&mut self, request: &PageRequest) -> Result<RedisPage, CopyError> {
        let reply =
            self.connection.run(&request.command(self.key))?.map_err(CopyError::Unreadable)?;
        let mut page = request.parse_reply(reply).map_err(CopyError::Unreadable)?;

        if let Some(command) = self.field_deadlines.request(&self.key.name, &page.elements) {
            let reply = self.connection.run_all(pipe().add_command(command))?.pop();
            let now = self.writer.now_millis();
            self.field_deadlines
                .apply(&mut page.elements, reply, now)
                .map_err(CopyError::Unreadable)?;
        }
        Ok(page)
    }

    /// Copies the consumer groups of a stream, and returns its last ID.
    fn copy_stream_metadata(&mut self) -> anyhow::Result<CollectionTrailer> {
        let info = self.connection.run(cmd("XINFO").arg("STREAM").arg(&self.key.name))?;

        // Without XINFO, the last ID is that of the last entry.
        let mut info: HashMap<String, Value> = info.unwrap_or_default();
        let last_id = parse_reply::<String>(info.remove("last-generated-id"));
        let last_id = last_id.ok().and_then(|id| parse_id(&id));

        let group_count = parse_reply::<u64>(info.remove("groups"));
        if group_count.is_ok_and(|count| count > 0) {
            copy_groups(self.connection, self.writer, &self.key.name, info)?;
        }
        Ok(CollectionTrailer { last_id })
    }
}
