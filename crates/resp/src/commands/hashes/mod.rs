//! The hash commands. They parse arguments and build replies, and leave the stored form to [`Hash`].

pub(super) mod field_ttls;
pub(super) mod listings;
pub(super) mod lookups;
pub(super) mod writes;

use kvstore_structures::Hash;

use crate::{error::CommandError, handler::command::CommandContext};

fn open(context: &mut CommandContext<'_>, name: &[u8]) -> Result<Hash, CommandError> {
    let key = context.key(name)?;
    Ok(Hash::open(context.view, key, &context.node.reply_budget)?)
}
