//! The hash commands. On a JSON object, each one either fails before it changes anything or
//! succeeds, so they run without a savepoint unless the hash is paged.

use std::{borrow::Cow, ops::Range};

use bytes::Bytes;
use kvstore_service::{Collection, FieldTtl, MemberUse, Permission, TransactionView};
use kvstore_types::{CollectionKind, Key, Projection, limits::INLINE_VALUE_BYTES_MAX};

use super::{
    collections::{self, Direction::Forward},
    scan,
    strings::pairs,
};
use crate::{
    data::{
        hash::{HashElement, RedisHash},
        hash_cache::{HashGrowth, is_large},
    },
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW, SYNTAX},
    handler::{
        arguments::{parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::{
        numbers::{Float, integer},
        reply::Reply,
    },
};

/// The maximum length in bytes of the number that `HINCRBY` or `HINCRBYFLOAT` can store.
const NUMBER_BYTES_MAX: usize = 330;
/// A byte needs up to six bytes in JSON.
const ESCAPED_BYTES_MAX: usize = 6;
/// Each string in JSON needs quotes and a separator.
const STRING_OVERHEAD_BYTES: usize = 3;

/// Builds the replies of a command that reads a hash, and charges their memory to the reply budget.
struct HashReplyBuilder<'a, 'b> {
    context: &'a mut CommandContext<'b>,
    /// Whether replies may be slices of the stored value. A large value keeps its memory
    /// reservation for as long as a slice of it exists. A small value has no reservation, so its
    /// elements are copied.
    can_slice: bool,
}

impl HashReplyBuilder<'_, '_> {
    fn reply(&mut self, element: Option<HashElement<'_>>) -> CommandResult {
        let context = &mut *self.context;
        context.check_deadline()?;
        let Some(element) = element else {
            return context.charge(size_of::<Reply>()).map(|()| Reply::Null);
        };

        let bytes = element.bytes();
        if self.can_slice
            && let Cow::Borrowed(bytes) = bytes
        {
            context.charge(size_of::<Reply>())?;
            return Ok(Reply::Bulk(element.buffer().slice_ref(bytes)));
        }

        context.charge(size_of::<Reply>() + bytes.len())?;
        Ok(Reply::bulk(bytes.into_owned()))
    }

    fn replies<'e>(
        &mut self,
        elements: impl Iterator<Item = HashElement<'e>>,
    ) -> Result<Vec<Reply>, CommandError> {
        elements.map(|element| self.reply(Some(element))).collect()
    }
}

/// A hash that a command modifies, in either of its forms.
enum HashEditor<'a> {
    Document(&'a mut RedisHash),
    Paged(&'a mut Collection, &'a mut TransactionView),
}

impl HashEditor<'_> {
    fn get(&mut self, field: &[u8]) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
        Ok(match self {
            Self::Document(hash) => hash.get(field).map(HashElement::bytes),
            Self::Paged(hash, view) => {
                hash.field(view, field)?.map(|value| Cow::Owned(value.into()))
            }
        })
    }

    /// Sets a field and returns whether it is new.
    fn set(&mut self, field: &[u8], value: &[u8]) -> Result<bool, CommandError> {
        match self {
            Self::Document(hash) => Ok(hash.set(field, value)),
            Self::Paged(hash, view) => Ok(hash.set_field(view, field, value, FieldTtl::Persist)?),
        }
    }

    fn set_number(&mut self, field: &[u8], number: &str) -> Result<(), CommandError> {
        let Self::Document(hash) = self else {
            return self.set(field, number.as_bytes()).map(drop);
        };
        hash.set_number(field, number);
        Ok(())
    }

    fn remove(&mut self, field: &[u8]) -> Result<bool, CommandError> {
        match self {
            Self::Document(hash) => Ok(hash.remove(field)),
            Self::Paged(hash, view) => Ok(hash.remove_field(view, field)?),
        }
    }
}

fn is_paged(context: &mut CommandContext<'_>, key: &Key) -> Result<bool, CommandError> {
    let content = context.view.get(key, Projection::Full)?;
    let kind = content.and_then(|content| CollectionKind::of(content.media_type.as_ref()));
    Ok(kind == Some(CollectionKind::Hash))
}

/// Reads a hash with the function for its form.
fn read(
    context: &mut CommandContext<'_>,
    name: &[u8],
    document: impl FnOnce(&RedisHash, &mut HashReplyBuilder<'_, '_>) -> CommandResult,
    paged: impl FnOnce(&mut CommandContext<'_>, &Collection) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    if is_paged(context, &key)? {
        let hash = Collection::open(context.view, key, CollectionKind::Hash)?;
        return paged(context, &hash);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    let can_slice = cached.stored_bytes > INLINE_VALUE_BYTES_MAX;
    let result = document(&cached.hash, &mut HashReplyBuilder { context, can_slice });
    context.state.hashes.put_back(key, cached);
    result
}

fn paged_value(context: &mut CommandContext<'_>, hash: &Collection, field: &[u8]) -> CommandResult {
    let value = hash.field(context.view, field)?;
    context.charge(size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len))?;
    Ok(value.map(collections::detached).into())
}

/// Returns the selected columns of every field of a paged hash. Column 0 is the field's name, and
/// column 1 is its value.
fn paged_columns(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    columns: Range<usize>,
) -> Result<Vec<Reply>, CommandError> {
    collections::replies_while(context, hash, 0..hash.len(), Forward, |element, replies| {
        let strings = element.fields().take(columns.end).skip(columns.start);
        replies.extend(strings.map(|string| Reply::Bulk(collections::detached(string))));
        Ok(true)
    })
}

/// Modifies a hash. `added` contains the field names and values that the command may store.
fn update(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    if is_paged(context, &key)? {
        return context.atomically(|context| {
            collections::update(context, name, CollectionKind::Hash, |context, hash| {
                command(&mut HashEditor::Paged(hash, context.view))
            })
        });
    }

    let node = context.node;
    let added_bytes =
        added.iter().map(|bytes| bytes.len() * ESCAPED_BYTES_MAX + STRING_OVERHEAD_BYTES);
    let growth = HashGrowth {
        added_bytes_max: added_bytes.sum::<usize>() + NUMBER_BYTES_MAX,
        value_bytes_max: node.service.limits().value_bytes_max,
    };

    context.state.hashes.update(context.view, &node.reply_budget, key, growth, |hash| {
        command(&mut HashEditor::Document(hash))
    })
}

/// Edits the field that each item starts with, and counts the edits that return `true`.
fn count_where<const N: usize>(
    hash: &mut HashEditor<'_>,
    items: &[[Bytes; N]],
    edit: impl Fn(&mut HashEditor<'_>, &[Bytes; N]) -> Result<bool, CommandError>,
) -> CommandResult {
    let mut count = 0;
    for (index, item) in items.iter().enumerate() {
        if let HashEditor::Paged(hash, view) = hash {
            hash.prefetch(view, (items, index), |item| {
                (item.first().map_or(&[], |field| field), MemberUse::Edit)
            })?;
        }

        let is_counted = edit(hash, item)?;
        if is_counted {
            count += 1;
        }
    }

    Ok(Reply::count(count))
}

pub(super) fn hset(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], added) = split(arguments)?;
    let fields = pairs(command, added)?;

    // A value that makes the hash large goes directly into a page, without being encoded as JSON.
    let longest = added.iter().map(Bytes::len).max().unwrap_or(0);
    if is_large(context.view, longest)
        && let Some(reply) = convert_and_set(context, name, fields)?
    {
        return Ok(reply);
    }

    update(context, name, added, |hash| set_fields(hash, fields))
}

fn set_fields(hash: &mut HashEditor<'_>, fields: &[[Bytes; 2]]) -> CommandResult {
    count_where(hash, fields, |hash, [field, value]| hash.set(field, value))
}

/// Converts a hash to the paged form and sets the fields there. Returns `None` without setting them
/// if the hash is already paged or cannot be converted.
fn convert_and_set(
    context: &mut CommandContext<'_>,
    name: &[u8],
    fields: &[[Bytes; 2]],
) -> Result<Option<Reply>, CommandError> {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    context.state.hashes.evict(context.view, &key)?;
    if is_paged(context, &key)? {
        return Ok(None);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    cached.write_paged(context.view, &key, |paged, view| {
        set_fields(&mut HashEditor::Paged(paged, view), fields)
    })
}

pub(super) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    update(context, name, arguments, |hash| {
        if hash.get(field)?.is_some() {
            return Ok(false.into());
        }
        Ok(hash.set(field, value)?.into())
    })
}

pub(super) fn hget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.reply(hash.get(field)),
        |context, hash| paged_value(context, hash, field),
    )
}

pub(super) fn hmget(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| {
            let values = fields.iter().map(|field| builder.reply(hash.get(field)));
            values.collect::<Result<_, _>>().map(Reply::Array)
        },
        |context, hash| {
            collections::read_members(context, hash, (fields, MemberUse::Read), paged_value)
        },
    )
}

pub(super) fn hgetall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().flatten()).map(Reply::Map),
        |context, hash| paged_columns(context, hash, 0..2).map(Reply::Map),
    )
}

pub(super) fn hkeys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[field, _]| field)).map(Reply::Array),
        |context, hash| paged_columns(context, hash, 0..1).map(Reply::Array),
    )
}

pub(super) fn hvals(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[_, value]| value)).map(Reply::Array),
        |context, hash| paged_columns(context, hash, 1..2).map(Reply::Array),
    )
}

pub(super) fn hdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    update(context, name, &[], |hash| {
        count_where(hash, fields.as_chunks().0, |hash, [field]| hash.remove(field))
    })
}

pub(super) fn hexists(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(hash.get(field).is_some().into()),
        |context, hash| Ok(hash.sort_key_of(context.view, field)?.is_some().into()),
    )
}

pub(super) fn hlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(context, name, |hash, _| Ok(Reply::count(hash.len())), |_, hash| Ok(hash.len().into()))
}

pub(super) fn hstrlen(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, _| Ok(Reply::count(hash.get(field).map_or(0, |value| value.bytes().len()))),
        |context, hash| {
            Ok(Reply::count(hash.field(context.view, field)?.map_or(0, |value| value.len())))
        },
    )
}

pub(super) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;

    update(context, name, arguments, |hash| {
        let number = hash.get(field)?.map_or(Some(0), |value| integer(&value));
        let number = number.ok_or(CommandError::text("ERR hash value is not an integer"))?;
        let sum = number.checked_add(delta).ok_or(OVERFLOW)?;

        hash.set_number(field, &sum.to_string())?;
        Ok(Reply::Integer(sum))
    })
}

pub(super) fn hincrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = Float::parse(delta).ok_or(NOT_FLOAT)?;
    if !delta.is_finite() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }

    update(context, name, arguments, |hash| {
        let number = hash.get(field)?.map_or(Some(Float::ZERO), |value| Float::parse(&value));
        let number = number.ok_or(CommandError::text("ERR hash value is not a float"))?;
        let sum = number.plus(delta).ok_or(NOT_FINITE)?;

        hash.set_number(field, &sum)?;
        Ok(Reply::bulk(sum))
    })
}

/// Returns all fields of a JSON object in the first page, as Redis does for small hashes.
pub(super) fn hscan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, cursor], options) = split(arguments)?;
    scan::parse_cursor(cursor)?;

    read(
        context,
        name,
        |hash, builder| {
            let options = scan::ScanOptions::parse(if hash.len() == 0 { &[] } else { options })?;
            if options.type_name.is_some() {
                return Err(SYNTAX);
            }

            let mut found = Vec::new();
            for [field, value] in hash.pairs() {
                let deadline = builder.context.deadline;
                if options.pattern.matches_with_deadline(&field.bytes(), deadline)? {
                    found.extend([builder.reply(Some(field))?, builder.reply(Some(value))?]);
                }
            }

            Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(found)]))
        },
        |context, _| collections::scan(context, CollectionKind::Hash, arguments),
    )
}

pub(super) fn hrandfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let sample = collections::RandomSample::parse(options, "withvalues")?;

    read(
        context,
        name,
        |hash, builder| {
            let pairs: Vec<_> = hash.pairs().collect();
            let ranks = sample.ranks(builder.context, pairs.len() as u64)?;
            let chosen = ranks.into_iter().filter_map(|rank| pairs.get(rank as usize));
            let elements = chosen.flat_map(|pair| pair.iter().copied().take(sample.columns));
            Ok(sample.reply(builder.replies(elements)?))
        },
        |context, hash| {
            sample.read(context, hash, |element| {
                Vec::from_iter(element.fields().map(collections::detached).map(Reply::Bulk))
            })
        },
    )
}
