//! The geo commands that name their members: `GEOADD`, `GEOPOS`, `GEOHASH` and `GEODIST`.

use bytes::Bytes;
use kvstore_structures::{Collection, MemberUse};
use kvstore_types::CollectionKind::SortedSet;

use super::measures::{Unit, parse_position, position_reply};
use crate::{
    commands::{
        collections::{open, read_members},
        sorted_sets::{
            add::{AddOptions, add_scores},
            score_of,
        },
    },
    data::geo::geohash::Geohash,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn geoadd(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], mut arguments) = split(arguments)?;
    let mut options = AddOptions::default();
    while let Some((option, rest)) = arguments.split_first() {
        match keyword(option).as_str() {
            "nx" => options.nx = true,
            "xx" => options.xx = true,
            "ch" => options.ch = true,
            _ => break,
        }
        arguments = rest;
    }

    // There must be at least one member, and no argument may be left over.
    let (triples @ [_, ..], []) = arguments.as_chunks() else { return Err(SYNTAX) };
    if options.nx && options.xx {
        return Err(SYNTAX);
    }

    let mut scores = Vec::with_capacity(triples.len());
    for [longitude, latitude, member] in triples {
        let position = parse_position(longitude, latitude)?;
        scores.push((Geohash::of(position).score(), member));
    }
    add_scores(context, name, &options, &scores)
}

pub(crate) fn geopos(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    describe_members(context, arguments, |geohash| match geohash {
        Some(geohash) => position_reply(geohash.position()),
        None => Reply::NullArray,
    })
}

pub(crate) fn geohash(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    describe_members(context, arguments, |geohash| match geohash {
        Some(geohash) => Reply::bulk(geohash.text()),
        None => Reply::Null,
    })
}

pub(crate) fn geodist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, from, to], options) = split(arguments)?;
    let unit = match options {
        [] => Unit::METER,
        [unit] => Unit::parse(unit)?,
        _ => return Err(SYNTAX),
    };

    let set = open(context, name, SortedSet)?;
    let Some(from) = geohash_of(context, &set, from)? else { return Ok(Reply::Null) };
    let Some(to) = geohash_of(context, &set, to)? else { return Ok(Reply::Null) };
    Ok(unit.distance_reply(from.position().distance_to(to.position())))
}

/// Returns `None` if the member is not in the set.
pub(super) fn geohash_of(
    context: &mut CommandContext<'_>,
    set: &Collection,
    member: &[u8],
) -> Result<Option<Geohash>, CommandError> {
    context.check_deadline()?;
    let sort_key = set.sort_key_of(context.view, member)?;
    Ok(sort_key.map(score_of).map(Geohash::from_score))
}

/// Returns an array with a reply for each member that follows the key.
fn describe_members(
    context: &mut CommandContext<'_>,
    arguments: &[Bytes],
    describe: fn(Option<Geohash>) -> Reply,
) -> CommandResult {
    let ([name], members) = split(arguments)?;
    let set = open(context, name, SortedSet)?;

    read_members(context, &set, members, MemberUse::Lookup, |context, set, member| {
        let reply = describe(geohash_of(context, set, member)?);
        context.charge(reply.memory_bytes())?;
        Ok(reply)
    })
}
