//! Reads the two RDB layouts of a Redis set whose members can have TTLs.

use anyhow::Result;

use super::{
    super::visitor::{RedisElement, RedisVisitor},
    packed::{PackedFormat::Listpack, PackedString},
    reader::RdbReader,
};

pub(super) fn read_expiring_set(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let earliest = i64::from_le_bytes(reader.array()?);

    reader.repeat(|reader| {
        // The file stores the delay after the earliest time plus 1, so that 0 can mean no expiry.
        let delay = reader.number()?.checked_sub(1);
        let expiry = delay.map(|delay| earliest.saturating_add_unsigned(delay));
        visit_member(reader.string()?, expiry, visitor)
    })
}

pub(super) fn read_expiring_set_listpack(
    reader: &mut RdbReader<'_>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    let _earliest_expiry = i64::from_le_bytes(reader.array()?);
    let string = PackedString::read(reader, Listpack)?;
    let mut entries = string.entries()?;

    while !entries.is_empty() {
        let member = entries.bytes()?.into();
        let time = entries.integer()?;
        visit_member(member, (time != 0).then_some(time), visitor)?;
    }
    Ok(())
}

fn visit_member(
    member: Vec<u8>,
    expiry: Option<i64>,
    visitor: &mut dyn RedisVisitor,
) -> Result<()> {
    if let Some(deadline) = expiry {
        visitor.member_expiry(member.clone(), deadline)?;
    }
    visitor.element(RedisElement::Member(member))
}
