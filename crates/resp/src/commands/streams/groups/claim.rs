//! `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries to another consumer.

use bytes::Bytes;
use kvstore_types::CollectionKind::Stream;

use super::{
    common::find_group,
    delivery::{ClaimOptions, ClaimOutcome, Delivery, ID_REPLY_BYTES},
    pending_scan::PendingScan,
};
use crate::{
    commands::{
        collections::{reply_limit::ReplyLimit, update},
        streams::ids::{id_reply, parse_id, parse_start_bound},
    },
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    limits::AUTOCLAIM_ATTEMPTS_FACTOR,
    protocol::{numbers::integer, reply::Reply},
};

const AUTOCLAIM_DEFAULT_COUNT: u64 = 100;
const AUTOCLAIM_COUNT_MAX: i64 = i64::MAX / 16;
/// The text that `find_group` appends to its `NOGROUP` error. These commands append nothing.
const NO_ERROR_SUFFIX: &str = "";

pub(crate) fn xclaim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group, consumer, min_idle], rest) = split(arguments)?;

    update(context, key, Stream, |context, stream| {
        // A missing group is reported before any error in the arguments.
        let group = find_group(context, stream, [key, group], NO_ERROR_SUFFIX)?;
        let ClaimRequest { ids, force, last_id, mut claim } =
            ClaimRequest::parse(context, min_idle, rest)?;

        let mut delivery = Delivery::new(context, stream, group, consumer)?;
        delivery.advance_to(last_id);
        for id in ids {
            context.check_deadline()?;
            let pending = delivery.find_pending(context, id)?;
            if pending.is_some() || force {
                delivery.claim(context, id, pending, &mut claim)?;
            }
        }

        delivery.finish(context).map(Reply::Array)
    })
}

pub(crate) fn xautoclaim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group, consumer, min_idle, start], options) = split(arguments)?;
    let mut request = AutoClaimRequest::parse(context, min_idle, start, options)?;

    update(context, key, Stream, |context, stream| {
        let group = find_group(context, stream, [key, group], NO_ERROR_SUFFIX)?;
        let mut delivery = Delivery::new(context, stream, group, consumer)?;

        let AutoClaimProgress { next, deleted } = request.claim_entries(context, &mut delivery)?;

        let claimed = Reply::Array(delivery.finish(context)?);
        Ok(Reply::Array(vec![id_reply(next), claimed, Reply::Array(deleted)]))
    })
}

/// The arguments of `XCLAIM` after the consumer.
struct ClaimRequest {
    ids: Vec<u128>,
    /// Whether entries that are not pending are claimed too.
    force: bool,
    /// The ID to which the group's position advances.
    last_id: u128,
    claim: ClaimOptions,
}

impl ClaimRequest {
    /// The options start at the first of `arguments` that is not an ID.
    fn parse(
        context: &CommandContext<'_>,
        min_idle: &[u8],
        arguments: &[Bytes],
    ) -> Result<Self, CommandError> {
        let claim = ClaimOptions::new(context, min_idle, "XCLAIM")?;
        let ids: Vec<_> = arguments.iter().map_while(|id| parse_id(id).ok()).collect();
        let mut options = arguments.iter().skip(ids.len());
        let mut request = Self { ids, force: false, last_id: 0, claim };

        let now = context.now_ms();
        let mut delivery_time = now;
        while let Some(option) = options.next() {
            match keyword(option).as_str() {
                "force" => request.force = true,
                "justid" => request.claim.just_id = true,
                "idle" => delivery_time = now.saturating_sub(parse_number(option, options.next())?),
                "time" => delivery_time = parse_number(option, options.next())?,
                "retrycount" => {
                    // A negative count has the same effect as omitting the option.
                    let count = parse_number(option, options.next())?;
                    request.claim.deliveries = u64::try_from(count).ok();
                }
                "lastid" => {
                    let id = options.next().ok_or_else(|| unrecognized_option(option))?;
                    request.last_id = parse_id(id)?;
                }
                _ => return Err(unrecognized_option(option)),
            }
        }

        // A time that is negative or in the future is ignored.
        if (0..now).contains(&delivery_time) {
            request.claim.delivery_time = delivery_time.unsigned_abs();
        }
        Ok(request)
    }
}

/// Parses the number that follows an option of `XCLAIM`.
fn parse_number(option: &[u8], value: Option<&Bytes>) -> Result<i64, CommandError> {
    let value = value.ok_or_else(|| unrecognized_option(option))?;
    integer(value).ok_or_else(|| {
        let name = keyword(option).to_uppercase();
        format!("ERR Invalid {name} option argument for XCLAIM").into()
    })
}

fn unrecognized_option(option: &[u8]) -> CommandError {
    format!("ERR Unrecognized XCLAIM option '{}'", display_bytes(option)).into()
}

struct AutoClaimProgress {
    /// The ID at which the next call continues, or 0 at the end of the pending entries.
    next: u128,
    /// The IDs of the pending entries that have been deleted from the stream.
    deleted: Vec<Reply>,
}

/// The arguments of `XAUTOCLAIM` after the consumer.
struct AutoClaimRequest {
    start: u128,
    count: u64,
    claim: ClaimOptions,
}

impl AutoClaimRequest {
    fn parse(
        context: &CommandContext<'_>,
        min_idle: &[u8],
        start: &[u8],
        options: &[Bytes],
    ) -> Result<Self, CommandError> {
        let mut claim = ClaimOptions::new(context, min_idle, "XAUTOCLAIM")?;
        claim.limit = ReplyLimit::large(context);
        let start = parse_start_bound(start)?;

        let mut count = AUTOCLAIM_DEFAULT_COUNT;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match keyword(option).as_str() {
                "justid" => claim.just_id = true,
                "count" => match integer(options.next().ok_or(SYNTAX)?) {
                    Some(given @ 1..=AUTOCLAIM_COUNT_MAX) => count = given.unsigned_abs(),
                    _ => return Err(CommandError::text("ERR COUNT must be > 0")),
                },
                _ => return Err(SYNTAX),
            }
        }

        Ok(Self { start, count, claim })
    }

    /// Claims the pending entries that are idle.
    fn claim_entries(
        &mut self,
        context: &mut CommandContext<'_>,
        delivery: &mut Delivery<'_>,
    ) -> Result<AutoClaimProgress, CommandError> {
        let mut deleted = Vec::new();
        let mut scan = PendingScan::new(Some(self.start));
        let mut attempts_left = self.count * AUTOCLAIM_ATTEMPTS_FACTOR;

        // `count` limits the claimed and the deleted entries together. Entries that are not idle
        // count only as attempts, which bound the work of a call that finds nothing to claim.
        while let Some(entry) = delivery.next_pending(context, &mut scan)? {
            let reported = (delivery.reply_len() + deleted.len()) as u64;
            if attempts_left == 0 || reported == self.count {
                return Ok(AutoClaimProgress { next: entry.id, deleted });
            }
            attempts_left -= 1;

            match delivery.claim(context, entry.id, Some(entry), &mut self.claim)? {
                ClaimOutcome::Done => {}
                ClaimOutcome::Deleted => {
                    context.charge(ID_REPLY_BYTES)?;
                    deleted.push(id_reply(entry.id));
                }
                ClaimOutcome::ReplyFull => {
                    return Ok(AutoClaimProgress { next: entry.id, deleted });
                }
            }
        }

        Ok(AutoClaimProgress { next: 0, deleted })
    }
}
