//! Skips the data in an RDB file that kvstore has no type for: module data, the arrays and bitmaps of
//! Redis, and the path hashes of Valkey.

use anyhow::{Context, Result};

use super::{
    collection::RdbDialect,
    reader::{RdbReader, corrupt},
};

// The type codes of records.
const PATH_HASH: u8 = 23;
const ARRAY: u8 = 28;
const BITMAP: u8 = 33;

// The ID of a module's type consists of the characters of its name, followed by a version.
const TYPE_NAME_CHARACTERS: u32 = 9;
const CHARACTER_BITS: u32 = 6;
const VERSION_BITS: u32 = 10;
const TYPE_NAME_ALPHABET: &[u8; 1 << CHARACTER_BITS] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

// The types of the fields in module data.
const MODULE_END: u64 = 0;
const MODULE_SIGNED: u64 = 1;
const MODULE_UNSIGNED: u64 = 2;
const MODULE_FLOAT: u64 = 3;
const MODULE_DOUBLE: u64 = 4;
const MODULE_STRING: u64 = 5;

// The types of the elements in an array.
const ARRAY_STRING: u64 = 0;
const ARRAY_INTEGER: u64 = 1;
const ARRAY_FLOAT: u64 = 2;
const ARRAY_SMALL_STRING: u64 = 3;

type SkipValue = fn(&mut RdbReader<'_>) -> Result<()>;

/// Returns the name of a built-in type that kvstore lacks, and the function that skips its value.
pub(super) fn of_type(code: u8, dialect: RdbDialect) -> Option<(&'static str, SkipValue)> {
    match (code, dialect) {
        (ARRAY, RdbDialect::Redis) => Some(("array", skip_array)),
        (BITMAP, RdbDialect::Redis) => Some(("bitmap", skip_bitmap)),
        (PATH_HASH, RdbDialect::Valkey) => Some(("path hash", skip_path_hash)),
        _ => None,
    }
}

/// Skips a value or the auxiliary data of a module, and returns the name of its type.
pub(super) fn skip_module_value(reader: &mut RdbReader<'_>) -> Result<String> {
    let id = reader.number()?;
    skip_module_fields(reader)?;
    module_type_name(id)
}

/// Skips the metadata that modules have attached to the next key.
pub(super) fn skip_key_metadata(reader: &mut RdbReader<'_>) -> Result<()> {
    reader.repeat(|reader| {
        let _class = reader.array::<4>()?;
        skip_module_fields(reader)
    })
}

fn skip_bitmap(reader: &mut RdbReader<'_>) -> Result<()> {
    let _length = reader.number()?;
    reader.skip_string()
}

/// Each path is followed by its fields and their values.
fn skip_path_hash(reader: &mut RdbReader<'_>) -> Result<()> {
    reader.repeat(|reader| {
        reader.skip_string()?;
        reader.repeat(|reader| {
            reader.skip_string()?;
            reader.skip_string()
        })
    })
}

fn skip_array(reader: &mut RdbReader<'_>) -> Result<()> {
    let count = reader.number()?;
    let has_insert_index = reader.number()? != 0;
    if has_insert_index {
        reader.skip_numbers(1)?;
    }

    for _ in 0..count {
        skip_array_element(reader)?;
    }
    Ok(())
}

fn skip_array_element(reader: &mut RdbReader<'_>) -> Result<()> {
    let _index = reader.number()?;

    let offset = reader.offset();
    match reader.number()? {
        ARRAY_STRING | ARRAY_SMALL_STRING => reader.skip_string(),
        ARRAY_INTEGER | ARRAY_FLOAT => reader.skip(size_of::<u64>() as u64),
        _ => Err(corrupt(offset, "an array element has an invalid type")),
    }
}

fn skip_module_fields(reader: &mut RdbReader<'_>) -> Result<()> {
    loop {
        let offset = reader.offset();
        match reader.number()? {
            MODULE_END => return Ok(()),
            MODULE_SIGNED | MODULE_UNSIGNED => reader.skip_numbers(1)?,
            MODULE_FLOAT => reader.skip(size_of::<f32>() as u64)?,
            MODULE_DOUBLE => reader.skip(size_of::<f64>() as u64)?,
            MODULE_STRING => reader.skip_string()?,
            _ => return Err(corrupt(offset, "module data has an invalid field type")),
        }
    }
}

fn module_type_name(id: u64) -> Result<String> {
    let mut name = String::new();

    for position in (0..TYPE_NAME_CHARACTERS).rev() {
        let shift = VERSION_BITS + CHARACTER_BITS * position;
        let digit = (id >> shift) as usize % TYPE_NAME_ALPHABET.len();
        let character = TYPE_NAME_ALPHABET
            .get(digit)
            .context("internal error: a digit of a module ID is outside the alphabet")?;
        name.push(char::from(*character));
    }

    Ok(name)
}
