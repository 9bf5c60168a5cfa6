//! Reads the three RDB layouts of a hash whose fields can have TTLs.

use anyhow::Result;

use super::{
    super::visitor::{RedisElement, RedisVisitor},
    packed::{PackedFormat::Listpack, PackedString},
    reader::RdbReader,
};

// The expiry time of a hash field that does not expire, which depends on the layout.
const LISTPACK_NO_EXPIRY: i64 = 0;
const VALKEY_NO_EXPIRY: i64 = -1;

pub(super) fn read_expiring_hash(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let earliest = i64::from_le_bytes(reader.array()?);

    reader.repeat(|reader| {
        // The file stores the delay after the earliest time plus 1, so that 0 can mean no expiry.
        let delay = reader.number()?.checked_sub(1);
        let expiry = delay.map(|delay| earliest.saturating_add_unsigned(delay));

        let name = reader.string()?;
        let value = reader.string()?;
        visitor.element(field(name, value, expiry))
    })
}

pub(super) fn read_expiring_fields(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    reader.repeat(|reader| {
        let name = reader.string()?;
        let value = reader.string()?;
        let time = i64::from_le_bytes(reader.array()?);

        let expiry = (time != VALKEY_NO_EXPIRY).then_some(time);
        visitor.element(field(name, value, expiry))
    })
}

pub(super) fn read_expiring_listpack(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let _earliest_expiry = i64::from_le_bytes(reader.array()?);
    let string = PackedString::read(reader, Listpack)?;
    let mut entries = string.entries()?;

    while !entries.is_empty() {
        let name = entries.bytes()?.into();
        let value = entries.bytes()?.into();
        let time = entries.integer()?;

        let expiry = (time != LISTPACK_NO_EXPIRY).then_some(time);
        visitor.element(field(name, value, expiry))?;
    }
    Ok(())
}

/// Returns a field of a hash, with its deadline if it has a TTL.
pub(super) const fn field(
    name: Vec<u8>,
    value: Vec<u8>,
    expires_at_millis: Option<i64>,
) -> RedisElement {
    match expires_at_millis {
        Some(deadline) => RedisElement::ExpiringField(name, value, deadline),
        None => RedisElement::Field(name, value),
    }
}
