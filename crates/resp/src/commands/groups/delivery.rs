//! The commands that deliver and acknowledge entries: `XREADGROUP`, `XACK`, `XCLAIM` and `XAUTOCLAIM`.

use bytes::Bytes;
use kvstore_service::{Collection, Consumer, ConsumerGroup, PendingEntry};
use kvstore_types::CollectionKind::Stream;

use super::common::{PendingScan, entries_up_to, find_group, now};
use crate::{
    commands::{
        collections::{take, update},
        reply_limit::ReplyLimit,
        streams::{StreamRead, entry_reply, id_reply, parse_bound, parse_id},
    },
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    limits::{
        AUTOCLAIM_ATTEMPTS_FACTOR, CONSUMER_LEASE_MS, CONSUMER_SEEN_INTERVAL_MS,
        DELIVERY_STEP_ENTRIES,
    },
    protocol::{numbers::integer, reply::Reply},
};

/// A consumer that is receiving entries.
struct Delivery<'s> {
    stream: &'s mut Collection,
    group: ConsumerGroup,
    consumer: Consumer,
    replies: Vec<Reply>,
    is_changed: bool,
}

struct ClaimOptions {
    min_idle: u64,
    delivery_time: u64,
    deliveries: Option<u64>,
    just_id: bool,
    limit: ReplyLimit,
}

enum ClaimOutcome {
    /// The entry was claimed, unless it had not been idle for long enough.
    Done,
    /// The entry has been deleted from the stream, so it has stopped being pending.
    Deleted,
    ReplyFull,
}

/// Makes one attempt of `XREADGROUP`.
pub(crate) fn xreadgroup(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let StreamRead { group, no_ack, count, names, ids, .. } = StreamRead::parse(arguments, true)?;
    let (group, consumer) =
        group.ok_or(CommandError::text("ERR Missing GROUP option for XREADGROUP"))?;
    let mut limit = match ids.iter().all(|id| **id == *b">") {
        true => ReplyLimit::for_new_entries(context, count),
        false => ReplyLimit::large(context),
    };
    let mut found = Vec::new();
    for (key, id) in names.iter().zip(ids) {
        limit.start_key();
        let entries = update(context, key, Stream, |context, stream| {
            let group =
                find_group(context, stream, [key, group], " in XREADGROUP with GROUP option")?;
            let mut delivery = Delivery::new(context, stream, group, consumer)?;
            match &**id {
                b">" => delivery.read_new(context, count, no_ack, &mut limit)?,
                b"$" => {
                    return Err(CommandError::text(
                        "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The $ ID would just return an empty result set.",
                    ));
                }
                id => delivery.read_history(context, parse_id(id)?, count, &mut limit)?,
            }
            delivery.finish(context)
        })?;
        if !entries.is_empty() || **id != *b">" {
            found.extend([Reply::Bulk(key.clone()), Reply::Array(entries)]);
        }
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::PairMap(found) })
}

pub(crate) fn xack(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group], ids) = split(arguments)?;
    update(context, key, Stream, |context, stream| {
        let (mut groups, mut acknowledged) = (stream.groups(context.view), 0_u64);
        let Some(mut group) = groups.group(group)? else { return Ok(Reply::Integer(0)) };
        for id in ids {
            context.deadline.check()?;
            acknowledged += u64::from(groups.acknowledge((&mut group, None), parse_id(id)?)?);
        }
        if acknowledged > 0 {
            groups.save_group(&group)?;
        }
        Ok(acknowledged.into())
    })
}

pub(crate) fn xclaim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group, consumer, min_idle], rest) = split(arguments)?;
    update(context, key, Stream, |context, stream| {
        let (group, now) = (find_group(context, stream, [key, group], "")?, context.now_ms());
        let mut claim = ClaimOptions::new(context, min_idle, "XCLAIM")?;
        let ids: Vec<_> = rest.iter().map_while(|id| parse_id(id).ok()).collect();
        let (mut force, mut last_id, mut time, mut options) =
            (false, 0, now, rest.iter().skip(ids.len()));
        while let Some(option) = options.next() {
            let name = keyword(option).to_uppercase();
            let unknown = || format!("ERR Unrecognized XCLAIM option '{}'", display_bytes(option));
            let mut value = || options.next().ok_or_else(unknown);
            let number = |value: &Bytes| {
                integer(value)
                    .ok_or_else(|| format!("ERR Invalid {name} option argument for XCLAIM"))
            };
            match name.as_str() {
                "FORCE" => force = true,
                "JUSTID" => claim.just_id = true,
                "IDLE" => time = now.saturating_sub(number(value()?)?),
                "TIME" => time = number(value()?)?,
                "RETRYCOUNT" => claim.deliveries = number(value()?)?.try_into().ok(),
                "LASTID" => last_id = parse_id(value()?)?,
                _ => return Err(unknown().into()),
            }
        }
        if (0..now).contains(&time) {
            claim.delivery_time = time.unsigned_abs();
        }
        let mut delivery = Delivery::new(context, stream, group, consumer)?;
        if last_id > delivery.group.last_delivered_id {
            (delivery.group.last_delivered_id, delivery.is_changed) = (last_id, true);
        }
        for id in ids {
            context.check_deadline()?;
            let pending =
                delivery.stream.groups(context.view).find_pending(&mut delivery.group, id)?;
            if pending.is_some() || force {
                delivery.claim(context, id, pending, &mut claim)?;
            }
        }
        delivery.finish(context).map(Reply::Array)
    })
}

pub(crate) fn xautoclaim(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group, consumer, min_idle, start], options) = split(arguments)?;
    let mut claim = ClaimOptions::new(context, min_idle, "XAUTOCLAIM")?;
    claim.limit = ReplyLimit::large(context);
    let (mut scan, mut count, mut options) =
        (PendingScan::new(Some(parse_bound(start, false)?)), 100, options.iter());
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "justid" => claim.just_id = true,
            "count" => {
                let given = integer(options.next().ok_or(SYNTAX)?)
                    .filter(|count| (1..=i64::MAX / 16).contains(count));
                count = given.ok_or(CommandError::text("ERR COUNT must be > 0"))?.unsigned_abs();
            }
            _ => return Err(SYNTAX),
        }
    }
    update(context, key, Stream, |context, stream| {
        let group = find_group(context, stream, [key, group], "")?;
        let mut delivery = Delivery::new(context, stream, group, consumer)?;
        let (mut deleted, mut attempts) = (Vec::new(), 0..count * AUTOCLAIM_ATTEMPTS_FACTOR);
        let next = loop {
            let Some(entry) = scan.next(context, delivery.stream, (&mut delivery.group, None))?
            else {
                break 0;
            };
            if attempts.next().is_none() || (delivery.replies.len() + deleted.len()) as u64 == count
            {
                break entry.id;
            }
            match delivery.claim(context, entry.id, Some(entry), &mut claim)? {
                ClaimOutcome::Done => {}
                ClaimOutcome::Deleted => {
                    context.charge(2 * size_of::<Reply>())?;
                    deleted.push(id_reply(entry.id));
                }
                ClaimOutcome::ReplyFull => break entry.id,
            }
        };
        let claimed = Reply::Array(delivery.finish(context)?);
        Ok(Reply::Array(vec![id_reply(next), claimed, Reply::Array(deleted)]))
    })
}

impl ClaimOptions {
    fn new(
        context: &CommandContext<'_>,
        min_idle: &[u8],
        command: &str,
    ) -> Result<Self, CommandError> {
        let min_idle = integer(min_idle)
            .ok_or_else(|| format!("ERR Invalid min-idle-time argument for {command}"))?;

        Ok(Self {
            min_idle: min_idle.max(0).unsigned_abs(),
            delivery_time: now(context),
            deliveries: None,
            just_id: false,
            limit: ReplyLimit::NONE,
        })
    }
}

impl<'s> Delivery<'s> {
    fn new(
        context: &mut CommandContext<'_>,
        stream: &'s mut Collection,
        group: ConsumerGroup,
        consumer: &[u8],
    ) -> Result<Self, CommandError> {
        let consumer = stream.groups(context.view).consumer_or_new(&group, consumer)?;
        Ok(Self { stream, group, consumer, replies: Vec::new(), is_changed: false })
    }

    fn read_new(
        &mut self,
        context: &mut CommandContext<'_>,
        count: u64,
        no_ack: bool,
        limit: &mut ReplyLimit,
    ) -> Result<(), CommandError> {
        if self.group.last_delivered_id >= self.stream.last_id() {
            return Ok(());
        }
        let unread =
            self.stream.rank_after(context.view, self.group.last_delivered_id)?..self.stream.len();
        let unread = take(unread, count, false);
        // Reading and recording alternate, so that the time limit covers both.
        for start in unread.clone().step_by(DELIVERY_STEP_ENTRIES) {
            let range = take(start..unread.end, DELIVERY_STEP_ENTRIES as u64, false);
            let mut ids = Vec::new();
            let replies = limit.read(context, self.stream, (range, false), |entry| {
                ids.push(entry.sort_key);
                [entry_reply(&entry)]
            })?;
            ids.truncate(replies.len());
            self.replies.extend(replies);
            self.record_new(context, &ids, start == 0, no_ack)?;
            if ids.len() < DELIVERY_STEP_ENTRIES {
                break;
            }
        }

        Ok(())
    }

    /// Advances the group past these entries. `is_first` is set if they start the stream.
    fn record_new(
        &mut self,
        context: &mut CommandContext<'_>,
        ids: &[u128],
        mut is_first: bool,
        no_ack: bool,
    ) -> Result<(), CommandError> {
        for &id in ids {
            // The group's count would miss entries that were removed before it read them.
            let may_skip = std::mem::take(&mut is_first)
                || self.stream.counters().max_deleted_id >= self.group.last_delivered_id;
            let counted =
                self.group.entries_read.filter(|_| !may_skip).map(|read| read.saturating_add(1));
            self.group.entries_read = entries_up_to(context, self.stream, id, counted)?;
            (self.group.last_delivered_id, self.is_changed) = (id, true);
            if !no_ack {
                self.consumer.active_time = Some(now(context));
                self.assign(context, id, (now(context), 1))?;
            }
        }
        Ok(())
    }

    fn read_history(
        &mut self,
        context: &mut CommandContext<'_>,
        after: u128,
        count: u64,
        limit: &mut ReplyLimit,
    ) -> Result<(), CommandError> {
        let mut scan = PendingScan::new(after.checked_add(1));

        while (self.replies.len() as u64) < count
            && let Some(PendingEntry { id, deliveries, .. }) =
                scan.next(context, self.stream, (&mut self.group, Some(&mut self.consumer)))?
        {
            if let Some(rank) = self.rank(context, id)? {
                if !self.add_entry(context, rank, limit)? {
                    break;
                }
                self.assign(context, id, (now(context), deliveries.saturating_add(1)))?;
            } else {
                context.charge(4 * size_of::<Reply>())?;
                self.replies.push(Reply::Array(vec![id_reply(id), Reply::NullArray]));
            }
        }

        Ok(())
    }

    fn claim(
        &mut self,
        context: &mut CommandContext<'_>,
        id: u128,
        pending: Option<PendingEntry>,
        claim: &mut ClaimOptions,
    ) -> Result<ClaimOutcome, CommandError> {
        let Some(rank) = self.rank(context, id)? else {
            let owners = (&mut self.group, Some(&mut self.consumer));
            self.is_changed |= self.stream.groups(context.view).acknowledge(owners, id)?;
            return Ok(ClaimOutcome::Deleted);
        };
        if pending
            .is_none_or(|entry| now(context).saturating_sub(entry.delivery_time) >= claim.min_idle)
        {
            if claim.just_id {
                context.charge(2 * size_of::<Reply>())?;
                self.replies.push(id_reply(id));
            } else if !self.add_entry(context, rank, &mut claim.limit)? {
                return Ok(ClaimOutcome::ReplyFull);
            }
            let deliveries =
                pending.map_or(1, |entry| entry.deliveries).saturating_add((!claim.just_id).into());
            let deliveries = claim.deliveries.unwrap_or(deliveries);
            self.assign(context, id, (claim.delivery_time, deliveries))?;
            self.consumer.active_time = Some(now(context));
        }
        Ok(ClaimOutcome::Done)
    }

    /// Adds a pending entry to the reply, and returns `false` if it does not fit.
    fn add_entry(
        &mut self,
        context: &mut CommandContext<'_>,
        rank: u64,
        limit: &mut ReplyLimit,
    ) -> Result<bool, CommandError> {
        let mut entry = limit
            .read(context, self.stream, (rank..rank + 1, false), |entry| [entry_reply(&entry)])?;
        Ok(entry.pop().map(|entry| self.replies.push(entry)).is_some())
    }

    fn rank(
        &self,
        context: &mut CommandContext<'_>,
        id: u128,
    ) -> Result<Option<u64>, CommandError> {
        Ok((self.stream.rank_of(context.view, id)?..self.stream.rank_after(context.view, id)?)
            .next())
    }

    fn assign(
        &mut self,
        context: &mut CommandContext<'_>,
        id: u128,
        delivery: (u64, u64),
    ) -> Result<(), CommandError> {
        self.is_changed = true;
        let mut groups = self.stream.groups(context.view);
        Ok(groups.assign((&mut self.group, &mut self.consumer), id, delivery)?)
    }

    fn finish(mut self, context: &mut CommandContext<'_>) -> Result<Vec<Reply>, CommandError> {
        let last_seen = std::mem::replace(&mut self.consumer.seen_time, now(context));
        let idle = now(context).saturating_sub(last_seen);
        let is_new = last_seen == 0;
        if !self.is_changed && !is_new && self.consumer.pending_count() == 0 {
            self.consumer.seen_time += CONSUMER_LEASE_MS;
        }
        let mut groups = self.stream.groups(context.view);
        if self.is_changed {
            groups.save_group(&self.group)?;
        }
        if self.is_changed || idle >= CONSUMER_SEEN_INTERVAL_MS {
            groups.save_consumer(&self.consumer)?;
        }
        Ok(self.replies)
    }
}
