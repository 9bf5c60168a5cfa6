//! Reads the records that Dragonfly and KeyDB add to the RDB format.

use anyhow::Result;

use super::{
    super::visitor::{RedisElement, RedisVisitor},
    AUX,
    expiring_hash::field,
    reader::{RdbReader, corrupt},
    unknown,
};

/// Dragonfly's type code for a JSON document.
pub(super) const JSON: u8 = 30;
/// KeyDB's type code for a script that runs on a schedule.
pub(super) const CRON_JOB: u8 = 64;
/// Dragonfly's record with the flags of the next key.
pub(super) const KEY_FLAGS: u8 = 220;

/// KeyDB's auxiliary field that names a member of the previous key.
pub(super) const EXPIRING_MEMBER: &[u8] = b"keydb-subexpire-key";
/// The auxiliary field after it, which has the member's expiry time in Unix milliseconds.
const MEMBER_EXPIRY: &[u8] = b"keydb-subexpire-when";

/// The key flag that only prevents eviction.
const STICKY: u32 = 1;
/// Dragonfly counts the expiry time of a member in seconds from this Unix time.
const DRAGONFLY_EPOCH_SECONDS: i64 = 1_675_209_600;
const DRAGONFLY_NO_EXPIRY: i64 = -1;

/// Skips a value of the type [`JSON`] or [`CRON_JOB`], and returns the name of the type.
pub(super) fn skip_value(reader: &mut RdbReader<'_>, code: u8) -> Result<&'static str> {
    reader.skip_string()?;
    if code == JSON {
        return Ok("JSON");
    }

    // The script is followed by its start time, its interval, its keys and its arguments.
    reader.skip(2 * size_of::<u64>() as u64)?;
    reader.repeat(RdbReader::skip_string)?;
    reader.repeat(RdbReader::skip_string)?;
    Ok("cron")
}

pub(super) fn skip_key_flags(reader: &mut RdbReader<'_>) -> Result<()> {
    let offset = reader.offset();
    let flags = u32::from_le_bytes(reader.array()?);
    if flags & !STICKY != 0 {
        return Err(unknown(&format!("a key with the flags {flags} at byte {offset}")));
    }
    Ok(())
}

/// Reads the value of [`EXPIRING_MEMBER`], and the record with its expiry time.
pub(super) fn read_member_expiry(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let member = reader.string()?;

    let offset = reader.offset();
    if reader.byte()? != AUX || reader.string()? != MEMBER_EXPIRY {
        return Err(corrupt(offset, "the expiry time of a member is missing"));
    }
    visitor.member_expiry(member, read_time(reader)?)
}

pub(super) fn read_dragonfly_hash(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    reader.repeat(|reader| {
        let name = reader.string()?;
        let value = reader.string()?;
        visitor.element(field(name, value, read_dragonfly_expiry(reader)?))
    })
}

pub(super) fn read_dragonfly_set(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    reader.repeat(|reader| {
        let member = reader.string()?;
        if let Some(deadline) = read_dragonfly_expiry(reader)? {
            visitor.member_expiry(member.clone(), deadline)?;
        }
        visitor.element(RedisElement::Member(member))
    })
}

/// Returns the expiry time of a member in Unix milliseconds.
fn read_dragonfly_expiry(reader: &mut RdbReader<'_>) -> Result<Option<i64>> {
    let seconds = read_time(reader)?;
    let millis = seconds.saturating_add(DRAGONFLY_EPOCH_SECONDS).saturating_mul(1_000);
    Ok((seconds != DRAGONFLY_NO_EXPIRY).then_some(millis))
}

/// Reads a time that is stored as decimal text.
fn read_time(reader: &mut RdbReader<'_>) -> Result<i64> {
    let offset = reader.offset();
    let text = reader.string()?;
    let time = str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
    time.ok_or_else(|| corrupt(offset, "the expiry time of a member is not a number"))
}
