//! Reads the RDB files of Redis and Valkey as a stream. This module handles the header, the records
//! between the keys and the checksum.

mod collection;
mod expiring_hash;
mod expiring_set;
mod forks;
mod hash_templates;
mod listpack;
mod lzf;
mod packed;
mod packed_entry;
mod reader;
mod stream;
mod stream_format;
mod stream_group;
mod stream_node;
#[cfg(test)]
mod tests;
mod unsupported;
mod ziplist;

use std::{io::BufRead, ops::RangeInclusive};

use anyhow::{Result, anyhow, bail, ensure};
use kvstore_types::CollectionKind;

use self::{
    collection::{RdbDialect, RdbLayout},
    hash_templates::HashTemplates,
    reader::{LimitedString, RdbReader, corrupt},
};
use super::visitor::{CollectionTrailer, RedisKey, RedisVisitor};
use crate::limits::IMPORT_LINE_BYTES_MAX;

/// The length of the header, which is `REDIS` or `VALKEY` followed by the digits of the version.
pub(super) const HEADER_BYTES: usize = 9;
/// The format versions from Redis 2.6 to Redis 8.12. Valkey used version 11 before Valkey 9.
const REDIS_VERSIONS: RangeInclusive<u32> = 6..=17;
/// The last version before Redis began to use the type codes that Dragonfly had taken.
const FORK_VERSION_MAX: u32 = 11;
/// The format versions of Valkey 9.0 to 9.2.
const VALKEY_VERSIONS: RangeInclusive<u32> = 80..=81;
/// The length of the hexadecimal marker that `redis-cli --rdb -` leaves after the checksum.
const END_MARKER_BYTES: usize = 40;

const AOF_BASE: &str = "the file is the base of an append-only file (AOF), so it lacks all later \
    writes; import from the server with --from-redis, or run SAVE and import dump.rdb";
const SLOT_MIGRATION: &str = "the RDB file was saved while its node was receiving slots, so it has \
    only some of their keys. Wait for the migration to end, and save the file again";

// The type codes of records. `collection.rs` has the codes of collections.
const STRING: u8 = 0;
const MODULE_VALUE: u8 = 7;
const TEMPLATE_LISTPACK: u8 = 30;
const TEMPLATE_STRINGS: u8 = 32;
const ENTERPRISE_IDLE: u8 = 107;
const ENTERPRISE_SLOT: u8 = 121;
const NO_EVICTION: u8 = 241;
const HASH_TEMPLATE: u8 = 242;
const KEY_METADATA: u8 = 243;
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_INFO: u8 = 244;
const FUNCTION: u8 = 245;
const MODULE_AUX: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const RESIZE_DATABASE: u8 = 251;
const EXPIRY_MILLIS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
const SELECT_DATABASE: u8 = 254;
const END: u8 = 255;

/// The properties that earlier records have set for the next key.
#[derive(Default)]
struct NextKey {
    database: u64,
    expires_at_millis: Option<i64>,
}

/// Passes every key of the file to the visitor, including keys that have expired.
///
/// The checksum is at the end of the file, so the visitor may receive corrupt data before this
/// function returns an error. Errors from the visitor are returned unchanged.
pub(super) fn read_rdb(input: &mut dyn BufRead, visitor: &mut dyn RedisVisitor) -> Result<()> {
    let reader = &mut RdbReader::new(input);
    let dialect = read_header(reader)?;
    let mut next_key = NextKey::default();
    let mut templates = HashTemplates::default();

    loop {
        let offset = reader.offset();
        match reader.byte()? {
            END => {
                verify_checksum(reader)?;
                return reject_trailing_data(reader);
            }
            SELECT_DATABASE => next_key.database = reader.number()?,
            EXPIRY_SECONDS => {
                let seconds = i32::from_le_bytes(reader.array()?);
                next_key.expires_at_millis = Some(i64::from(seconds) * 1000);
            }
            EXPIRY_MILLIS => next_key.expires_at_millis = Some(i64::from_le_bytes(reader.array()?)),
            // The number of keys, and the number of keys with a TTL.
            RESIZE_DATABASE => reader.skip_numbers(2)?,
            AUX => read_auxiliary_field(reader, visitor)?,
            // The eviction statistics of the next key.
            FREQUENCY => reader.skip(1)?,
            IDLE | ENTERPRISE_IDLE => reader.skip_numbers(1)?,
            NO_EVICTION if dialect == RdbDialect::Redis => {}
            ENTERPRISE_SLOT => reader.skip_numbers(1)?,
            MODULE_AUX => drop(unsupported::skip_module_value(reader)?),
            FUNCTION => visitor.library(&reader.string()?)?,
            // A cluster slot, its number of keys, and its number of keys with a TTL.
            SLOT_INFO => reader.skip_numbers(3)?,
            KEY_METADATA if dialect == RdbDialect::Redis => unsupported::skip_key_metadata(reader)?,
            VALKEY_SLOT_IMPORT if dialect == RdbDialect::Valkey => bail!(SLOT_MIGRATION),
            HASH_TEMPLATE if dialect == RdbDialect::Redis => templates.read_template(reader)?,
            code @ (TEMPLATE_LISTPACK | TEMPLATE_STRINGS) if dialect == RdbDialect::Redis => {
                visitor.begin(&next_key.read(reader)?, CollectionKind::Hash)?;
                if code == TEMPLATE_LISTPACK {
                    templates.read_listpack(reader, visitor)?;
                } else {
                    templates.read_strings(reader, visitor)?;
                }
                visitor.end(CollectionTrailer::default())?;
            }
            forks::KEY_FLAGS if dialect == RdbDialect::Fork => forks::skip_key_flags(reader)?,
            code @ (forks::JSON | forks::CRON_JOB) if dialect == RdbDialect::Fork => {
                let key = next_key.read(reader)?;
                let name = forks::skip_value(reader, code)?;
                visitor.unsupported(&key, &unsupported_type(name))?;
            }
            STRING => {
                let key = next_key.read(reader)?;
                read_string_value(reader, &key, visitor)?;
            }
            MODULE_VALUE => {
                let key = next_key.read(reader)?;
                let name = unsupported::skip_module_value(reader)?;
                visitor.unsupported(&key, &unsupported_type(&name))?;
            }
            code if let Some((name, skip)) = unsupported::of_type(code, dialect) => {
                let key = next_key.read(reader)?;
                skip(reader)?;
                visitor.unsupported(&key, &unsupported_type(name))?;
            }
            code => {
                let (kind, layout) = RdbLayout::of_type(code, dialect)
                    .ok_or_else(|| unknown(&format!("a record of type {code} at byte {offset}")))?;
                let key = next_key.read(reader)?;

                visitor.begin(&key, kind)?;
                let trailer = layout.read(reader, kind, visitor)?;
                visitor.end(trailer)?;
            }
        }
    }
}

impl NextKey {
    /// Reads the name of the key. An expiry time applies to only one key, so this clears it.
    fn read(&mut self, reader: &mut RdbReader<'_>) -> Result<RedisKey> {
        let name = reader.string()?;
        let expires_at_millis = self.expires_at_millis.take();
        Ok(RedisKey { database: self.database, name, expires_at_millis })
    }
}

fn read_header(reader: &mut RdbReader<'_>) -> Result<RdbDialect> {
    let header = reader.array::<HEADER_BYTES>()?;

    if let Some(version) = version_after("REDIS", &header) {
        ensure!(REDIS_VERSIONS.contains(&version), unknown(&format!("version {version}")));
        return Ok(if version <= FORK_VERSION_MAX { RdbDialect::Fork } else { RdbDialect::Redis });
    }
    if let Some(version) = version_after("VALKEY", &header) {
        ensure!(VALKEY_VERSIONS.contains(&version), unknown(&format!("version {version}")));
        return Ok(RdbDialect::Valkey);
    }
    Err(corrupt(0, "it does not start with REDIS or VALKEY and a version"))
}

fn version_after(magic: &str, header: &[u8]) -> Option<u32> {
    let digits = str::from_utf8(header).ok()?.strip_prefix(magic)?;
    digits.parse().ok()
}

/// Reads a name and a value that describe the file. Few of them affect an import.
fn read_auxiliary_field(reader: &mut RdbReader<'_>, visitor: &mut dyn RedisVisitor) -> Result<()> {
    let name = reader.string()?;
    if name == forks::EXPIRING_MEMBER {
        return forks::read_member_expiry(reader, visitor);
    }
    let value = reader.string_within_limit()?;

    let is_enabled = matches!(value, LimitedString::Bytes(value) if value == b"1");
    if name == b"aof-base" && is_enabled {
        visitor.incomplete(AOF_BASE)?;
    }
    Ok(())
}

fn read_string_value(
    reader: &mut RdbReader<'_>,
    key: &RedisKey,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    match reader.string_within_limit()? {
        LimitedString::Bytes(value) => visitor.string(key, &value),
        LimitedString::TooLarge { size } => visitor.unsupported(key, &too_large(size)),
    }
}

fn verify_checksum(reader: &mut RdbReader<'_>) -> Result<()> {
    let offset = reader.offset();
    let computed = reader.checksum();
    let stored = u64::from_le_bytes(reader.array()?);

    // A server with `rdbchecksum no` writes zero.
    if stored != 0 && stored != computed {
        bail!(
            "the RDB file is corrupt, because the checksum at byte {offset} does not match its \
             contents. Copy the file again, or use a backup"
        );
    }
    Ok(())
}

/// Fails if anything other than the marker of `redis-cli` follows the checksum.
fn reject_trailing_data(reader: &mut RdbReader<'_>) -> Result<()> {
    let offset = reader.offset();
    // Read one byte more than the marker has, to find out whether anything follows the marker.
    let mut rest = Vec::new();
    while rest.len() <= END_MARKER_BYTES && !reader.is_at_end()? {
        rest.push(reader.byte()?);
    }

    let is_end_marker = rest.len() == END_MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
    ensure!(
        rest.is_empty() || is_end_marker,
        "the file continues after its RDB data ends at byte {offset}. It may be an append-only \
         file (AOF), whose later writes would be lost. Load the file into a Redis or Valkey \
         server, and import from that server with `--from-redis`"
    );
    Ok(())
}

fn unknown(what: &str) -> anyhow::Error {
    anyhow!(
        "the RDB file has {what}, which kvstore cannot read. Use `--from-redis` to import from \
         the server that wrote the file, or from the same product and version after it has loaded \
         the file"
    )
}

fn unsupported_type(name: &str) -> String {
    format!("has the type {name}, which kvstore does not support")
}

fn too_large(size: u64) -> String {
    format!("has a value of {size} bytes, which exceeds the limit of {IMPORT_LINE_BYTES_MAX} bytes")
}
