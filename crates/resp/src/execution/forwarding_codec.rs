//! The encoding of a forwarded transaction and of the leader's response. A request starts with a
//! format number, and a leader declines a format or a command that it does not know.

use bytes::Bytes;
use kvstore_service::Caller;
use kvstore_types::{
    DecodeError, Key, Revision,
    encoding::{Reader as _, Writer as _},
};

use crate::{
    commands::COMMAND_TABLE,
    data::databases::DatabaseNumber,
    error::{CommandError, RemoteError},
    execution::{
        operation::{CommandResults, Operation, Operations},
        transaction::TransactionPlan,
    },
    handler::{
        command::{CommandCall, CommandOrigin},
        memory_meter::MemoryMeter,
    },
    limits::TABLE_DEPTH_MAX,
    protocol::reply::{Reply, decode_strings},
};

const FORMAT: u8 = 1;
/// The layouts of a request. Earlier versions know only the first three.
const COMMANDS: u8 = 0;
const EXEC: u8 = 1;
const REMOVAL_BATCH: u8 = 2;
/// A list of operations, each of which is `COMMANDS` or `EXEC` followed by that layout.
const MIXED: u8 = 3;
const INVALID: DecodeError = DecodeError::OutOfRange;

pub(crate) struct ForwardedPlan {
    pub(crate) caller: Caller,
    pub(crate) database: DatabaseNumber,
    pub(crate) plan: TransactionPlan,
}

pub(crate) enum LeaderResponse {
    /// Nothing was run, because the leader does not have a script that `EVALSHA` names.
    ScriptMissing,
    /// The results, or `None` if every attempt conflicted.
    Finished(Result<Option<CommandResults>, CommandError>),
}

pub(crate) fn encode_plan(
    caller: &Caller,
    database: DatabaseNumber,
    plan: &TransactionPlan,
) -> Bytes {
    let arguments = plan.operations.calls().flat_map(|call| &call.arguments);
    let mut out = Vec::with_capacity(256 + arguments.map(|bytes| bytes.len() + 4).sum::<usize>());
    let layout = match &*plan.operations {
        _ if plan.is_removal_batch => REMOVAL_BATCH,
        [Operation::Exec(..)] => EXEC,
        all if all.iter().any(Operation::is_exec) => MIXED,
        _ => COMMANDS,
    };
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
    // Earlier versions neither send nor read this byte.
    out.push((plan.origin == CommandOrigin::Follower).into());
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
            MIXED => take_list(rest, |rest| take_operations(body, rest.take_u8()?, rest))?
                .into_iter()
                .flatten()
                .collect(),
            _ => take_operations(body, layout, rest)?,
        };
        let origin = if rest.starts_with(&[1]) {
            CommandOrigin::Follower
        } else {
            CommandOrigin::FollowerAfterConflict
        };
        let plan = TransactionPlan {
            // An earlier version expects all results.
            may_end_early: operations.len() > 1 && !rest.is_empty(),
            operations: Operations::new(operations),
            is_removal_batch: layout == REMOVAL_BATCH,
            origin,
            retries,
        };
        Ok(Self { caller, database, plan })
    }
}

impl LeaderResponse {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        match self {
            Self::ScriptMissing => out.push(0),
            Self::Finished(Ok(None)) => out.push(1),
            Self::Finished(Err(error)) => {
                out.push(2);
                put_error(&mut out, error);
            }
            Self::Finished(Ok(Some(CommandResults { results, meter }))) => {
                out.push(3);
                put_list(&mut out, results, |out, result| {
                    out.push(result.is_ok().into());
                    match result {
                        Ok(reply) => put_reply(out, &reply),
                        Err(error) => put_error(out, error),
                    }
                });
                return kvstore_types::keep_alive(out, meter);
            }
        }
        out.into()
    }

    pub(crate) fn decode(body: &Bytes) -> Result<Self, DecodeError> {
        let rest = &mut &body[..];
        let take_result = |rest: &mut &[u8]| match rest.take_u8()? {
            0 => take_error(rest).map(Err),
            _ => take_reply(body, rest, 0).map(Ok),
        };
        Ok(match rest.take_u8()? {
            0 => Self::ScriptMissing,
            1 => Self::Finished(Ok(None)),
            2 => Self::Finished(Err(take_error(rest)?)),
            3 => Self::Finished(Ok(Some(CommandResults {
                results: take_list(rest, take_result)?,
                meter: MemoryMeter::default(),
            }))),
            _ => return Err(INVALID),
        })
    }
}

/// Appends some commands or one `EXEC`.
fn put_operations(out: &mut Vec<u8>, operations: &[Operation]) {
    put_list(
        out,
        operations.first().map(Operation::watched).unwrap_or_default(),
        |out, (key, revision)| {
            out.put_bytes(key.as_bytes());
            out.put_varint(revision.map_or(0, |revision| revision.0 + 1));
        },
    );
    put_list(out, Vec::from_iter(operations.iter().flat_map(Operation::calls)), |out, call| {
        out.put_bytes(call.spec.name.as_bytes());
        put_list(out, &call.arguments, |out, argument| out.put_bytes(argument));
    });
}

fn take_operations(
    body: &Bytes,
    layout: u8,
    rest: &mut &[u8],
) -> Result<Vec<Operation>, DecodeError> {
    let watched = take_list(rest, |rest| {
        let key = Key::from_bytes(rest.take_bytes()?).map_err(|_| INVALID)?;
        Ok((key, rest.take_varint()?.checked_sub(1).map(Revision)))
    })?;
    let calls = take_list(rest, |rest| {
        let (_, spec) = COMMAND_TABLE.find(rest.take_bytes()?).ok_or(INVALID)?;
        let arguments = take_list(rest, |rest| Ok(body.slice_ref(rest.take_bytes()?)))?;
        Ok(CommandCall { spec, arguments })
    })?;
    match layout {
        COMMANDS | REMOVAL_BATCH => Ok(calls.into_iter().map(Operation::Command).collect()),
        EXEC => Ok(vec![Operation::Exec(calls, watched)]),
        _ => Err(INVALID),
    }
}

fn put_error(out: &mut Vec<u8>, error: CommandError) {
    out.extend([u8::from(error.is_retryable()), error.may_succeed_individually().into()]);
    out.put_bytes(error.into_text().as_bytes());
}

fn take_error(rest: &mut &[u8]) -> Result<CommandError, DecodeError> {
    let [is_retryable, may_succeed_individually] = rest.take_array()?.map(|flag| flag != 0);
    let text = String::from_utf8_lossy(rest.take_bytes()?).into_owned();
    Ok(CommandError::Remote(Box::new(RemoteError { text, is_retryable, may_succeed_individually })))
}

/// Encodes a reply without choosing a protocol version.
fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    let (tag, items) = match reply {
        Reply::Array(items) => (b'*', items),
        Reply::Set(items) => (b'~', items),
        Reply::Map(items) => (b'%', items),
        Reply::Push(items) => (b'>', items),
        Reply::Pairs(items) => (b'p', items),
        Reply::PairMap(items) => (b'm', items),
        Reply::Strings(_, encoded) => return put_reply(out, &decode_strings(encoded)),
        scalar => return put_scalar(out, scalar),
    };
    out.push(tag);
    put_list(out, items, put_reply);
}

/// This is not inlined, so that the recursion needs less stack.
#[inline(never)]
fn put_scalar(out: &mut Vec<u8>, reply: &Reply) {
    let (tag, bytes): (u8, &[u8]) = match reply {
        Reply::Status(text) => (b'+', text),
        Reply::Error(text) => (b'-', text),
        Reply::Bulk(bytes) => (b'$', bytes),
        Reply::BigNumber(digits) => (b'(', digits),
        Reply::Verbatim(format, text) => (b'=', &[format, &**text].concat()),
        Reply::Integer(number) => (b':', &number.to_le_bytes()),
        Reply::Double(number) => (b',', &number.to_le_bytes()),
        Reply::NullArray => (b'n', &[]),
        _ => (b'_', &[]),
    };
    out.push(tag);
    out.put_bytes(bytes);
}

fn take_reply(body: &Bytes, rest: &mut &[u8], depth: usize) -> Result<Reply, DecodeError> {
    let aggregate = match rest.take_u8()? {
        _ if depth > 2 * TABLE_DEPTH_MAX => return Err(INVALID),
        b'*' => Reply::Array,
        b'~' => Reply::Set,
        b'%' => Reply::Map,
        b'>' => Reply::Push,
        b'p' => Reply::Pairs,
        b'm' => Reply::PairMap,
        tag => return decode_scalar(tag, body.slice_ref(rest.take_bytes()?)),
    };
    take_list(rest, |rest| take_reply(body, rest, depth + 1)).map(aggregate)
}

#[inline(never)]
fn decode_scalar(tag: u8, bytes: Bytes) -> Result<Reply, DecodeError> {
    let mut fields = &bytes[..];
    Ok(match tag {
        b'+' => Reply::Status(bytes),
        b'-' => Reply::Error(bytes),
        b'$' => Reply::Bulk(bytes),
        b'(' => Reply::BigNumber(bytes),
        b'=' => Reply::Verbatim(fields.take_array()?, bytes.slice_ref(fields)),
        b':' => Reply::Integer(i64::from_le_bytes(fields.take_array()?)),
        b',' => Reply::Double(f64::from_le_bytes(fields.take_array()?)),
        b'n' => Reply::NullArray,
        b'_' => Reply::Null,
        _ => return Err(INVALID),
    })
}

fn put_list<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    mut put: impl FnMut(&mut Vec<u8>, T),
) {
    let items = items.into_iter();
    out.put_varint(items.len() as u64);
    items.for_each(|item| put(out, item));
}

fn take_list<'a, T>(
    rest: &mut &'a [u8],
    mut take: impl FnMut(&mut &'a [u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    for _ in 0..rest.take_varint()? {
        items.push(take(rest)?);
    }
    Ok(items)
}
