//! Looks up commands by name, without regard to case.

use foldhash::HashMap;

use crate::handler::command::CommandSpec;

/// The command table, indexed by name.
pub(crate) struct CommandTable {
    pub(crate) specs: &'static [CommandSpec],
    /// The index in `specs` of each name, which is packed into a number with its length.
    indexes: HashMap<(u128, usize), usize>,
}

impl CommandTable {
    pub(crate) fn new(specs: &'static [CommandSpec]) -> Self {
        let mut indexes = HashMap::default();
        for (index, spec) in specs.iter().enumerate() {
            if let Some(name) = pack(spec.name.as_bytes()) {
                indexes.insert(name, index);
            }
        }
        Self { specs, indexes }
    }

    /// Looks up a command and returns its index in the table and its specification.
    #[inline]
    pub(crate) fn find(&self, name: &[u8]) -> Option<(usize, &'static CommandSpec)> {
        // The two most frequent commands are first in the table, and need no hashing.
        let index = match name {
            b"GET" | b"get" => 0,
            b"SET" | b"set" => 1,
            _ => match pack(name) {
                Some(packed) => *self.indexes.get(&packed)?,
                None => self.index_of_long_name(name)?,
            },
        };
        Some((index, self.specs.get(index)?))
    }

    /// Searches the whole table. Few names are too long to be packed, and a wider key would slow
    /// down the lookup of all others.
    #[cold]
    fn index_of_long_name(&self, name: &[u8]) -> Option<usize> {
        self.specs.iter().position(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()))
    }
}

/// Returns a name in lowercase as a number, with its length. The length distinguishes a name from
/// the same name with trailing zero bytes. A name of more than 16 bytes yields `None`.
fn pack(name: &[u8]) -> Option<(u128, usize)> {
    let mut padded = [0; 16];
    padded.get_mut(..name.len())?.copy_from_slice(name);
    padded.make_ascii_lowercase();
    Some((u128::from_le_bytes(padded), name.len()))
}
