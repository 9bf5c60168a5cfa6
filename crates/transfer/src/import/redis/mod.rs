//! Imports the keys of a Redis server or of a dump file, so that Redis clients see the same data
//! through kvstore's Redis port. Every source passes its keys to `writer.rs`, which decides how
//! they are stored.

mod collections;
mod compatibility;
mod connection;
mod databases;
mod destination;
mod elements;
mod expiry_mode;
mod field_deadlines;
mod fingerprint;
mod follow;
mod groups;
mod item_json;
mod json_dumps;
mod key_copy;
mod keys;
mod ledger;
mod libraries;
mod limits;
mod member_expiries;
mod missing_keys;
mod open_collection;
mod page;
mod rdb;
mod selection;
mod server;
mod server_history;
mod server_info;
mod single_copy;
mod sorted_run;
mod strings;
mod tracking;
mod visitor;
mod writer;

use std::io::{BufRead, Read};

use anyhow::{Context, bail};
use foldhash::HashSet;

pub use self::server::SourceChanges;
pub(super) use self::{
    connection::RedisLogin, destination::TargetServer, selection::KeySelection, server::RedisSource,
};
use self::{json_dumps::JsonDumpLayout, member_expiries::MemberExpiries, writer::RedisWriter};
use super::{batcher::Batcher, input::ImportInput, json_reader::JsonReader};

/// The format of a file with the contents of a Redis server.
#[derive(Clone)]
pub(super) enum RedisDumpFormat {
    /// The snapshot format of Redis and Valkey.
    Rdb(MemberExpiries),
    Json(JsonDumpLayout),
}

/// Returns the format of a dump file, or `None` for any other input. It does not consume the input.
pub(super) fn detect_dump(input: &mut ImportInput) -> anyhow::Result<Option<RedisDumpFormat>> {
    let mut format = input.look_ahead(detect_from_beginning)?;
    if let Some(RedisDumpFormat::Rdb(member_expiries)) = &mut format {
        // The checksum is at the end, and nothing from a corrupt file may be stored.
        input.look_ahead(|reader| rdb::read_rdb(reader, member_expiries))?;
    }
    Ok(format)
}

fn detect_from_beginning(reader: &mut dyn BufRead) -> anyhow::Result<Option<RedisDumpFormat>> {
    let first = reader.fill_buf().context("cannot read the input")?.first().copied();
    // An RDB file starts with `REDIS` or `VALKEY`, and a Redis command starts with `*`.
    let may_be_rdb_or_commands = matches!(first, Some(b'R' | b'V' | b'*'));
    if !may_be_rdb_or_commands {
        return Ok(json_dumps::detect(&mut JsonReader::new(reader))?.map(RedisDumpFormat::Json));
    }

    let mut beginning = Vec::new();
    reader
        .take(rdb::HEADER_BYTES as u64)
        .read_to_end(&mut beginning)
        .context("cannot read the input")?;

    // In the Redis protocol, a command is an array of bulk strings.
    if let [b'*', b'1'..=b'9', b'\r', b'\n', b'$', ..] = *beginning {
        bail!(
            "the input consists of Redis commands; start the server with --redis-listen, and send \
             them to that port with `redis-cli --pipe`"
        );
    }

    let version = beginning.strip_prefix(b"REDIS").or(beginning.strip_prefix(b"VALKEY"));
    let is_rdb = beginning.len() == rdb::HEADER_BYTES
        && version.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit));
    Ok(is_rdb.then(|| RedisDumpFormat::Rdb(MemberExpiries::default())))
}

/// Passes the selected keys of a running server to the batcher. A dry run has no `target`.
pub(super) fn read_server(
    source: &mut RedisSource,
    target: Option<&TargetServer>,
    selection: &KeySelection,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    // A `--prefix` that starts with `db<n>:` moves this source database to database `n`.
    let moved_database = source.connection.database.unwrap_or(0);
    let selection = &KeySelection { moved_database, ..selection.clone() };

    let change = match (source.changes, target) {
        (SourceChanges::Follow { retry_for }, Some(target)) => {
            follow::follow(source, target, selection, batcher, retry_for)?
        }
        _ => single_copy::copy_once(source, target, selection, batcher)?,
    };
    if let Some(change) = change {
        source.missed_change.get_or_init(|| change);
    }

    if let Some(note) = source.other_databases() {
        batcher.note(note)?;
    }
    Ok(())
}

/// Passes the selected keys of a dump file to the batcher. A dry run has no `target`.
pub(super) fn read_dump(
    input: &mut ImportInput,
    format: &mut RedisDumpFormat,
    target: Option<&TargetServer>,
    selection: &KeySelection,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    if let Some(target) = target.filter(|target| !target.keeps_extra_keys) {
        destination::check_against_dump(target, selection, || {
            let mut discarding = batcher.discarding();
            let mut writer = RedisWriter::new(&mut discarding, selection);
            writer.key_hashes = Some(HashSet::default());
            input.look_ahead(|reader| visit_dump(reader, &mut format.clone(), &mut writer))?;
            Ok(writer.key_hashes.unwrap_or_default())
        })?;
    }

    let mut writer = RedisWriter::new(batcher, selection);
    let result = visit_dump(input.reader(), format, &mut writer);
    writer.finish(result)
}

fn visit_dump(
    reader: &mut dyn BufRead,
    format: &mut RedisDumpFormat,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    match format {
        RedisDumpFormat::Rdb(member_expiries) => {
            writer.member_expiries = std::mem::take(member_expiries);
            rdb::read_rdb(reader, writer)
        }
        RedisDumpFormat::Json(layout) => {
            json_dumps::read(&mut JsonReader::new(reader), *layout, writer)
        }
    }
}
