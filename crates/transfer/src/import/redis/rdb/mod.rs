//! Reads the RDB files of Redis and Valkey as a stream. This module handles the header, the records
//! between the keys and the checksum.

mod collection;
mod lzf;
mod packed;
mod reader;
mod stream;
#[cfg(test)]
mod tests;
mod unsupported;

use std::{io::BufRead, ops::RangeInclusive};

use anyhow::{Result, anyhow, bail, ensure};

use self::{
    collection::RdbLayout,
    reader::{RdbReader, corrupt},
};
use super::visitor::{RedisKey, RedisVisitor};
use crate::limits::IMPORT_LINE_BYTES_MAX;

/// The format versions from Redis 2.6 to Redis 8.10. Valkey used version 11 before Valkey 9.
const REDIS_VERSIONS: RangeInclusive<u32> = 6..=15;
const VALKEY_VERSION: u32 = 80;
/// The length of the hexadecimal marker that `redis-cli --rdb -` leaves after the checksum.
const END_MARKER_BYTES: usize = 40;

const AOF_BASE: &str = "the file is the base of an append-only file (AOF), so it lacks all later \
    writes; import from the server with --from-redis, or run SAVE and import dump.rdb";

const STRING: u8 = 0;
const MODULE_VALUE: u8 = 7;
const ARRAY: u8 = 28;
const KEY_METADATA: u8 = 243;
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

/// Passes every key of the file to the visitor, including keys that have expired.
///
/// The checksum is at the end of the file, so the visitor may receive corrupt data before this
/// function returns an error. Errors from the visitor are returned unchanged.
pub(super) fn read_rdb(input: &mut dyn BufRead, visitor: &mut dyn RedisVisitor) -> Result<()> {
    let reader = &mut RdbReader::new(input);
    // Some record type codes have different meanings in Valkey 9 and in Redis.
    let is_valkey = read_header(reader)?;
    let (mut database, mut expiry) = (0, None);
    loop {
        let offset = reader.offset();
        let mut read_key = |reader: &mut RdbReader<'_>| -> Result<RedisKey> {
            Ok(RedisKey { database, name: reader.string()?, expires_at_millis: expiry.take() })
        };
        match reader.byte()? {
            END => return read_end(reader),
            SELECT_DATABASE => database = reader.number()?,
            EXPIRY_SECONDS => expiry = Some(i64::from(i32::from_le_bytes(reader.array()?)) * 1000),
            EXPIRY_MILLIS => expiry = Some(i64::from_le_bytes(reader.array()?)),
            RESIZE_DATABASE => reader.skip_numbers(2)?,
            AUX => {
                let is_aof_flag = reader.string()? == b"aof-base";
                if reader.string_within_limit()?.is_ok_and(|value| value == b"1") && is_aof_flag {
                    visitor.incomplete(AOF_BASE)?;
                }
            }
            FREQUENCY => reader.skip(1)?,
            IDLE => reader.skip_numbers(1)?,
            MODULE_AUX => drop(unsupported::skip_module_value(reader)?),
            FUNCTION => reader.skip_string()?,
            SLOT_INFO => reader.skip_numbers(3)?,
            KEY_METADATA if !is_valkey => unsupported::skip_key_metadata(reader)?,
            STRING => {
                let key = read_key(reader)?;
                match reader.string_within_limit()? {
                    Ok(value) => visitor.string(&key, &value)?,
                    Err(size) => visitor.unsupported(&key, &too_large(size))?,
                }
            }
            MODULE_VALUE => {
                let key = read_key(reader)?;
                let name = unsupported::skip_module_value(reader)?;
                visitor.unsupported(&key, &unsupported_type(&name))?;
            }
            ARRAY if !is_valkey => {
                let key = read_key(reader)?;
                unsupported::skip_array(reader)?;
                visitor.unsupported(&key, &unsupported_type("array"))?;
            }
            code => {
                let (kind, layout) = RdbLayout::of_type(code, is_valkey)
                    .ok_or_else(|| unknown(&format!("a record of type {code} at byte {offset}")))?;
                visitor.begin(&read_key(reader)?, kind)?;
                let trailer = layout.read(reader, kind, visitor)?;
                visitor.end(trailer)?;
            }
        }
    }
}

/// Returns whether the file has the format that Valkey 9 introduced.
fn read_header(reader: &mut RdbReader<'_>) -> Result<bool> {
    let header = reader.array::<9>()?;
    let version = |magic: &str| str::from_utf8(&header).ok()?.strip_prefix(magic)?.parse().ok();
    match (version("REDIS"), version("VALKEY")) {
        (Some(version), _) if REDIS_VERSIONS.contains(&version) => Ok(false),
        (_, Some(VALKEY_VERSION)) => Ok(true),
        (Some(version), _) | (_, Some(version)) => Err(unknown(&format!("version {version}"))),
        (None, None) => Err(corrupt(0, "it does not start with REDIS or VALKEY and a version")),
    }
}

fn read_end(reader: &mut RdbReader<'_>) -> Result<()> {
    let (offset, computed) = (reader.offset(), reader.checksum());
    let stored = u64::from_le_bytes(reader.array()?);

    // A server with `rdbchecksum no` writes zero.
    if stored != 0 && stored != computed {
        bail!(
            "the RDB file is corrupt, because the checksum at byte {offset} does not match its \
             contents. Copy the file again, or use a backup"
        );
    }
    let offset = reader.offset();
    let mut rest = Vec::new();
    while rest.len() <= END_MARKER_BYTES && !reader.is_at_end()? {
        rest.push(reader.byte()?);
    }
    ensure!(
        rest.is_empty() || rest.len() == END_MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit),
        "the file continues after its RDB data ends at byte {offset}. It may be an append-only \
         file (AOF), whose later writes would be lost. Load the file into a Redis or Valkey \
         server, and import from that server with `--from-redis`"
    );
    Ok(())
}

fn unknown(what: &str) -> anyhow::Error {
    anyhow!(
        "the RDB file has {what}, which kvstore cannot read. Load the file into a Redis or Valkey \
         server, and import from that server with `--from-redis`"
    )
}

fn unsupported_type(name: &str) -> String {
    format!("has the type {name}, which kvstore does not support")
}

fn too_large(size: u64) -> String {
    format!("has a value of {size} bytes, which exceeds the limit of {IMPORT_LINE_BYTES_MAX} bytes")
}
