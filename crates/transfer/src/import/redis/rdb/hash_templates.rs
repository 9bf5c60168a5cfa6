//! Reads the hashes that share their field names. A *template* lists the names once, and each hash
//! has the ID of its template and its values in the same order.

use anyhow::{Result, ensure};
use foldhash::HashMap;

use super::{
    super::visitor::{RedisElement, RedisVisitor},
    packed::{PackedFormat::Listpack, PackedString},
    reader::{RdbReader, corrupt},
    unknown,
};
use crate::limits::REDIS_DUMP_TABLE_BYTES_MAX;

#[derive(Default)]
pub(super) struct HashTemplates {
    names_by_id: HashMap<u64, Vec<Vec<u8>>>,
    bytes: usize,
}

impl HashTemplates {
    pub(super) fn read_template(&mut self, reader: &mut RdbReader<'_>) -> Result<()> {
        let offset = reader.offset();
        let id = reader.number()?;

        let mut names = Vec::new();
        reader.repeat(|reader| {
            let name = reader.string()?;
            self.bytes += name.len() + size_of::<Vec<u8>>();
            ensure!(self.bytes <= REDIS_DUMP_TABLE_BYTES_MAX, unknown("too many hash templates"));
            names.push(name);
            Ok(())
        })?;

        if names.is_empty() || self.names_by_id.insert(id, names).is_some() {
            return Err(corrupt(offset, "a hash template is empty or repeated"));
        }
        Ok(())
    }

    /// Reads a hash whose ID and values are separate records.
    pub(super) fn read_strings(
        &self,
        reader: &mut RdbReader<'_>,
        visitor: &mut dyn RedisVisitor,
    ) -> Result<()> {
        let offset = reader.offset();
        for name in self.names(reader.number()?, offset)? {
            visitor.element(RedisElement::Field(name.clone(), reader.string()?))?;
        }
        Ok(())
    }

    /// Reads a hash whose ID and values are the entries of a listpack.
    pub(super) fn read_listpack(
        &self,
        reader: &mut RdbReader<'_>,
        visitor: &mut dyn RedisVisitor,
    ) -> Result<()> {
        let offset = reader.offset();
        let string = PackedString::read(reader, Listpack)?;
        let mut entries = string.entries()?;

        for name in self.names(entries.integer()?.cast_unsigned(), offset)? {
            visitor.element(RedisElement::Field(name.clone(), entries.bytes()?.into()))?;
        }
        if entries.is_empty() { Ok(()) } else { Err(string.invalid()) }
    }

    fn names(&self, id: u64, offset: u64) -> Result<&[Vec<u8>]> {
        let names = self.names_by_id.get(&id).map(Vec::as_slice);
        names.ok_or_else(|| corrupt(offset, "the template of a hash is missing"))
    }
}
