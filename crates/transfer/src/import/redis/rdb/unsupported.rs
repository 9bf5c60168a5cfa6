//! Skips the data in an RDB file that kvstore has no type for: module data and Redis arrays.

use anyhow::Result;

use super::reader::{RdbReader, corrupt};

const TYPE_NAME_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Skips a value or the auxiliary data of a module, and returns the name of its type.
pub(super) fn skip_module_value(reader: &mut RdbReader<'_>) -> Result<String> {
    // The ID consists of nine characters of six bits each, and a version of ten bits.
    let id = reader.number()?;
    skip_module_fields(reader)?;
    let digits = (0..9).rev().map(|position| (id >> (10 + 6 * position)) as usize % 64);
    Ok(digits.filter_map(|digit| TYPE_NAME_ALPHABET.get(digit).copied()).map(char::from).collect())
}

/// Skips the metadata that modules have attached to the next key.
pub(super) fn skip_key_metadata(reader: &mut RdbReader<'_>) -> Result<()> {
    reader.repeat(|reader| {
        let _class = reader.array::<4>()?;
        skip_module_fields(reader)
    })
}

pub(super) fn skip_array(reader: &mut RdbReader<'_>) -> Result<()> {
    let (count, has_insert_index) = (reader.number()?, reader.number()? != 0);
    reader.skip_numbers(has_insert_index.into())?;
    (0..count).try_for_each(|_| {
        let _index = reader.number()?;
        match (reader.offset(), reader.number()?) {
            (_, 0 | 3) => reader.skip_string(),
            // An integer or a floating-point number.
            (_, 1 | 2) => reader.skip(8),
            (offset, _) => Err(corrupt(offset, "an array element has an invalid type")),
        }
    })
}

fn skip_module_fields(reader: &mut RdbReader<'_>) -> Result<()> {
    loop {
        match (reader.offset(), reader.number()?) {
            (_, 0) => return Ok(()),
            (_, 1 | 2) => reader.skip_numbers(1)?,
            (_, 3) => reader.skip(size_of::<f32>() as u64)?,
            (_, 4) => reader.skip(size_of::<f64>() as u64)?,
            (_, 5) => reader.skip_string()?,
            (offset, _) => return Err(corrupt(offset, "module data has an invalid field type")),
        }
    }
}
