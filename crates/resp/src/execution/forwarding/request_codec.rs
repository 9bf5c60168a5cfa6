//! The encoding of a transaction that a follower forwards to the leader. A request starts with a
//! format number, and a leader declines a format or a command that it does not know.
//!
//! ```text
//! request      format, layout, database, caller, retries, operations, first-attempt flag,
//!              remaining milliseconds (only if there is a deadline)
//! operations   list of watched keys with their revisions, list of commands with their arguments
//! ```

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvstore_service::Caller;
use kvstore_types::{
    DecodeError, Key, Revision,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    commands::COMMAND_TABLE,
    data::databases::DatabaseNumber,
    execution::{
        forwarding::reply_codec::{INVALID, put_list, take_list},
        operation::{Operation, Operations, Watch},
        transaction::TransactionPlan,
    },
    handler::{call::CommandCall, run_state::CommandOrigin},
};

const FORMAT: u8 = 1;
// The layouts of a request. The first three contain one `operations` block.
/// Separate commands, with an empty list of watched keys.
const COMMANDS: u8 = 0;
/// The commands of one `MULTI` block, with the keys that the client has watched.
const EXEC: u8 = 1;
/// One command that removes part of a large range of elements.
const REMOVAL_BATCH: u8 = 2;
/// A list of operations, each of which is `COMMANDS` or `EXEC` followed by that layout.
const MIXED: u8 = 3;

/// The space that the encoding buffer reserves for everything but the arguments.
const HEADER_BYTES: usize = 256;
/// The space that it reserves for the length of each argument.
const LENGTH_BYTES: usize = 4;

pub(crate) struct ForwardedPlan {
    pub(crate) caller: Caller,
    pub(crate) database: DatabaseNumber,
    pub(crate) plan: TransactionPlan,
}

pub(crate) fn encode_plan(
    caller: &Caller,
    database: DatabaseNumber,
    plan: &TransactionPlan,
) -> Bytes {
    let arguments = plan.operations.calls().flat_map(|call| &call.arguments);
    let argument_bytes: usize = arguments.map(|bytes| LENGTH_BYTES + bytes.len()).sum();
    let mut out = Vec::with_capacity(HEADER_BYTES + argument_bytes);

    let layout = layout_of(plan);
    out.extend([FORMAT, layout, database.number()]);
    out.put_bytes(&caller.encode());
    out.put_varint(plan.retries.into());

    if layout == MIXED {
        put_list(&mut out, &*plan.operations, |out, operation| {
            out.push(if operation.is_exec() { EXEC } else { COMMANDS });
            put_operations(out, std::slice::from_ref(operation));
        });
    } else {
        put_operations(&mut out, &plan.operations);
    }

    // The flag is clear if the transaction has already conflicted on the follower, which lets the
    // leader run commands that it would otherwise decline, such as `PUBLISH`.
    let is_first_attempt = plan.origin == CommandOrigin::Follower;
    out.push(is_first_attempt.into());
    if let Some(deadline) = plan.deadline {
        out.put_varint(deadline.saturating_duration_since(Instant::now()).as_millis() as u64);
    }
    out.into()
}

impl ForwardedPlan {
    pub(crate) fn decode(body: &Bytes) -> Result<Self, DecodeError> {
        let rest = &mut &body[..];
        let [FORMAT, layout, database] = rest.take_array()? else { return Err(INVALID) };
        let database = DatabaseNumber::all().nth(database.into()).ok_or(INVALID)?;
        let caller = Caller::decode(rest.take_bytes()?).ok_or(INVALID)?;
        let retries = rest.take_varint()?.try_into().map_err(|_| INVALID)?;

        let operations = match layout {
            MIXED => take_mixed_operations(body, rest)?,
            _ => take_operations(body, layout, rest)?,
        };

        let origin = match rest.take_u8()? {
            0 => CommandOrigin::FollowerAfterConflict,
            _ => CommandOrigin::Follower,
        };
        let time_left = rest.take_varint().ok().map(Duration::from_millis);

        let plan = TransactionPlan {
            may_end_early: operations.len() > 1,
            deadline: time_left.and_then(|time| Instant::now().checked_add(time)),
            is_removal_batch: layout == REMOVAL_BATCH,
            origin,
            ..TransactionPlan::new(Operations::new(operations), retries)
        };
        Ok(Self { caller, database, plan })
    }
}

fn layout_of(plan: &TransactionPlan) -> u8 {
    if plan.is_removal_batch {
        return REMOVAL_BATCH;
    }

    match &*plan.operations {
        [Operation::Exec(..)] => EXEC,
        all if all.iter().any(Operation::is_exec) => MIXED,
        _ => COMMANDS,
    }
}

/// Appends some commands or one `EXEC`.
fn put_operations(out: &mut Vec<u8>, operations: &[Operation]) {
    let watched = operations.first().map(Operation::watched).unwrap_or_default();
    put_list(out, watched, |out, (key, revision)| {
        out.put_bytes(key.as_bytes());
        // Zero stands for a key that did not exist, so revisions are sent increased by one.
        out.put_varint(revision.map_or(0, |revision| revision.0 + 1));
    });

    let calls = Vec::from_iter(operations.iter().flat_map(Operation::calls));
    put_list(out, calls, |out, call| {
        out.put_bytes(call.spec.name.as_bytes());
        put_list(out, &call.arguments, |out, argument| out.put_bytes(argument));
    });
}

fn take_mixed_operations(body: &Bytes, rest: &mut &[u8]) -> Result<Vec<Operation>, DecodeError> {
    let parts = take_list(rest, |rest| {
        let layout = rest.take_u8()?;
        take_operations(body, layout, rest)
    })?;
    Ok(parts.into_iter().flatten().collect())
}

fn take_operations(
    body: &Bytes,
    layout: u8,
    rest: &mut &[u8],
) -> Result<Vec<Operation>, DecodeError> {
    let revisions = take_list(rest, |rest| {
        let key = Key::from_bytes(rest.take_bytes()?).map_err(|_| INVALID)?;
        // Zero stands for a key that did not exist.
        let revision = rest.take_varint()?.checked_sub(1).map(Revision);
        Ok((key, revision))
    })?;

    let calls = take_list(rest, |rest| {
        let (_, spec) = COMMAND_TABLE.find(rest.take_bytes()?).ok_or(INVALID)?;
        let arguments = take_list(rest, |rest| Ok(body.slice_ref(rest.take_bytes()?)))?;
        Ok(CommandCall { spec, arguments: arguments.into() })
    })?;

    match layout {
        COMMANDS | REMOVAL_BATCH => Ok(calls.into_iter().map(Operation::Command).collect()),
        EXEC => Ok(vec![Operation::Exec(calls, Watch { revisions, missing: None })]),
        _ => Err(INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_gets_the_rest_of_the_deadline_if_there_is_one() {
        let (_, spec) = COMMAND_TABLE.find(b"incr").unwrap();
        let call = CommandCall { spec, arguments: [Bytes::from("n")].into_iter().collect() };
        let operations = Operations::new(vec![Operation::Command(call); 2]);
        let plan = TransactionPlan {
            origin: CommandOrigin::Follower,
            ..TransactionPlan::new(operations, 1)
        };
        let encode = |deadline| {
            let database = DatabaseNumber::all().next().unwrap();
            encode_plan(
                Caller::anonymous(),
                database,
                &TransactionPlan { deadline, ..plan.clone() },
            )
        };
        let decode = |body: &Bytes| ForwardedPlan::decode(body).unwrap().plan;
        let (unlimited, hour) = (encode(None), Duration::from_secs(3_600));
        let limited = encode(Some(Instant::now() + hour));
        assert_eq!(decode(&unlimited).deadline, None);
        let left = decode(&limited).deadline.unwrap() - Instant::now();
        assert!((hour / 2..=hour).contains(&left), "{left:?}");
        for body in [&unlimited, &limited] {
            assert_eq!((decode(body).origin, decode(body).may_end_early), (plan.origin, true));
        }
    }
}
