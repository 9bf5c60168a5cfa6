//! Implements `GEOSEARCH`, `GEORADIUS` and their variants, which return or store the members inside
//! an area.

use bytes::Bytes;
use kvstore_structures::{Element, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::{
    matches::{GeoMatch, find_matches},
    measures::position_reply,
    search_options::{SearchCommand, SearchParser, SearchRequest},
};
use crate::{
    commands::collections::{open, store},
    data::geo::geohash::Geohash,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn search(
    context: &mut CommandContext<'_>,
    command: SearchCommand,
    arguments: &[Bytes],
) -> CommandResult {
    let (destination, arguments) = match (command, arguments) {
        (SearchCommand::SearchStore, [destination, rest @ ..]) => (Some(destination), rest),
        _ => (None, arguments),
    };
    let ([name], arguments) = split(arguments)?;

    let set = open(context, name, SortedSet)?;
    let request = SearchParser::new(command, &set, destination, arguments).parse(context)?;

    let charged_before = context.state.meter.bytes();
    let matches = find_matches(context, &set, &request)?;
    if let Some(destination) = request.options.destination {
        let count = store(context, destination, SortedSet, sorted_elements(matches, &request))?;
        context.state.meter.release_to(charged_before);
        return Ok(count);
    }

    let mut replies = Vec::with_capacity(matches.len());
    let mut reply_bytes = 0;
    for found in matches {
        context.check_deadline()?;

        // The name of the member moves into the reply, and has already been charged.
        let member_bytes = found.member.len();
        let reply = match_reply(found, &request);
        context.charge(reply.memory_bytes() - member_bytes)?;
        reply_bytes += reply.memory_bytes();
        replies.push(reply);
    }

    context.state.meter.release_to(charged_before + reply_bytes);
    Ok(Reply::Array(replies))
}

/// Estimates the extra work of a search, for the command table.
pub(crate) const fn steps(_: &[Bytes]) -> usize {
    8
}

/// Returns the elements of the destination, ordered by score and then by name.
fn sorted_elements(matches: Vec<GeoMatch>, request: &SearchRequest<'_>) -> Vec<Element> {
    let to_element = |found: GeoMatch| {
        let distance = request.unit.convert(found.meters);
        let score = if request.options.stores_distances { distance } else { found.score };
        Element::new(score_key(score), found.member)
    };

    let mut elements = Vec::from_iter(matches.into_iter().map(to_element));
    elements.sort_unstable_by(|a, b| (a.sort_key, &a.payload).cmp(&(b.sort_key, &b.payload)));
    elements
}

fn match_reply(found: GeoMatch, request: &SearchRequest<'_>) -> Reply {
    let options = &request.options;
    let member = Reply::Bulk(found.member);
    if !options.has_details() {
        return member;
    }

    let mut fields = vec![member];
    if options.with_distance {
        fields.push(request.unit.distance_reply(found.meters));
    }
    if options.with_hash {
        fields.push(Reply::Integer(found.score as i64));
    }
    if options.with_position {
        fields.push(position_reply(Geohash::from_score(found.score).position()));
    }
    Reply::Array(fields)
}
