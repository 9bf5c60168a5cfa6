//! Converts Lua values to the arguments of a command or to the reply of a script, following the
//! rules that Redis uses for RESP2.

use bytes::Bytes;
use kvstore_service::Budget;
use kvstore_structures::format_double;
use mlua::{Table, Value};

use super::quota::ScriptQuota;
use crate::{
    error::{CommandError, REPLY_TOO_LARGE, TIMED_OUT},
    handler::command::CommandResult,
    limits::{ARGUMENTS_MAX, REPLIES_BYTES_MAX, TABLE_DEPTH_MAX},
    node::memory_meter::MemoryMeter,
    protocol::reply::Reply,
};

const COMMAND_TOO_LARGE: CommandError = CommandError::Limit("the script's command is too large");

/// Copies values out of a script's heap. A script can refer to one string or table many times, so
/// the copies have a separate size limit and count against the memory budget for as long as the
/// exporter exists.
pub(super) struct LuaValueExporter<'a> {
    quota: ScriptQuota,
    budget: &'a Budget,
    meter: MemoryMeter,
}

impl<'a> LuaValueExporter<'a> {
    pub(super) fn new(quota: ScriptQuota, budget: &'a Budget) -> Self {
        Self { quota, budget, meter: MemoryMeter::default() }
    }

    /// Converts the arguments of `redis.call`.
    pub(super) fn arguments(
        &mut self,
        values: &Table,
        count: usize,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, CommandError> {
        if count > ARGUMENTS_MAX {
            return Err(COMMAND_TOO_LARGE);
        }

        let mut bytes_left = bytes_max;
        (1..=count).map(|index| self.argument(values, index, &mut bytes_left)).collect()
    }

    /// Converts one argument. The length of a string is subtracted from `bytes_left`.
    fn argument(
        &mut self,
        values: &Table,
        index: usize,
        bytes_left: &mut usize,
    ) -> Result<Bytes, CommandError> {
        match values.raw_get(index).map_err(lua_error)? {
            Value::String(text) => {
                let text = text.as_bytes();
                *bytes_left = bytes_left.checked_sub(text.len()).ok_or(COMMAND_TOO_LARGE)?;
                self.meter.add(self.budget, size_of::<Bytes>() + text.len())?;
                Ok(Bytes::copy_from_slice(&text))
            }
            Value::Integer(number) => Ok(format_double(number as f64).into()),
            // This also matches -0, which is sent without its sign.
            Value::Number(0.0) => Ok("0".into()),
            Value::Number(number) => Ok(format_double(number).into()),
            _ => Err(CommandError::text(
                "ERR Lua redis lib command arguments must be strings or integers",
            )),
        }
    }

    /// Converts a script's result to the reply for the client.
    pub(super) fn reply(&mut self, value: &Value) -> CommandResult {
        self.nested_reply(value, 0)
    }

    fn nested_reply(&mut self, value: &Value, depth: usize) -> CommandResult {
        self.quota.check_time().map_err(|_| TIMED_OUT)?;
        self.charge(size_of::<Reply>())?;

        Ok(match value {
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) => Reply::Integer(*number as i64),
            Value::String(text) => Reply::Bulk(self.copy(&text.as_bytes())?),
            Value::Table(_) if depth >= TABLE_DEPTH_MAX => {
                return Err(CommandError::text("ERR reached lua stack limit"));
            }
            Value::Table(table) => match self.tagged_scalar(table)? {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    /// Converts a table such as `{err = "..."}`. It is not inlined, so that the recursion needs
    /// less stack.
    #[inline(never)]
    fn tagged_scalar(&mut self, table: &Table) -> Result<Option<Reply>, CommandError> {
        if let Value::String(text) = field(table, "err")? {
            let text = text.as_bytes();
            let line = trim_line_breaks(until_nul(&text));
            return Ok(Some(Reply::Error(self.copy(line)?)));
        }

        if let Value::String(text) = field(table, "ok")? {
            return Ok(Some(Reply::Status(self.copy(until_nul(&text.as_bytes()))?)));
        }

        let double = field(table, "double")?;
        let big_number = field(table, "big_number")?;
        let verbatim = field(table, "verbatim_string")?;
        match (double, big_number, verbatim) {
            (Value::Integer(number), ..) => Ok(Some(Reply::Double(number as f64))),
            (Value::Number(number), ..) => Ok(Some(Reply::Double(number))),
            (_, Value::String(digits), _) => self.big_number(&digits.as_bytes()).map(Some),
            (_, _, Value::Table(verbatim)) => self.verbatim_string(&verbatim),
            _ => Ok(None),
        }
    }

    /// Replaces line breaks with spaces, because a big number is sent as one line.
    fn big_number(&mut self, digits: &[u8]) -> CommandResult {
        let digits = self.copy(digits)?;
        let line =
            digits.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte });
        Ok(Reply::BigNumber(line.collect()))
    }

    /// Converts a table of the form `{format = "...", string = "..."}`.
    fn verbatim_string(&mut self, table: &Table) -> Result<Option<Reply>, CommandError> {
        let name = field(table, "format")?;
        let text = field(table, "string")?;
        let (Value::String(name), Value::String(text)) = (name, text) else { return Ok(None) };

        // The format's name is truncated or padded to three bytes.
        let mut format = *b"   ";
        for (target, byte) in format.iter_mut().zip(until_nul(&name.as_bytes())) {
            *target = *byte;
        }
        Ok(Some(Reply::Verbatim(format, self.copy(&text.as_bytes())?)))
    }

    fn collection(&mut self, table: &Table, depth: usize) -> CommandResult {
        let mut elements = Vec::new();
        let (source, kind) = match (field(table, "map")?, field(table, "set")?) {
            (Value::Table(map), _) => (map, AggregateKind::Map),
            (_, Value::Table(set)) => (set, AggregateKind::Set),
            _ => (table.clone(), AggregateKind::Array),
        };

        for value in kind.values(&source) {
            elements.push(self.nested_reply(&value?, depth)?);
        }
        elements.shrink_to_fit();

        Ok(match kind {
            AggregateKind::Map => Reply::Map(elements),
            AggregateKind::Set => Reply::Set(elements),
            AggregateKind::Array => Reply::Array(elements),
        })
    }

    fn copy(&mut self, bytes: &[u8]) -> Result<Bytes, CommandError> {
        self.charge(bytes.len()).map(|()| Bytes::copy_from_slice(bytes))
    }

    fn charge(&mut self, bytes: usize) -> Result<(), CommandError> {
        if self.meter.bytes() + bytes > REPLIES_BYTES_MAX {
            Err(REPLY_TOO_LARGE)
        } else {
            self.meter.add(self.budget, bytes)
        }
    }
}

#[derive(Clone, Copy)]
enum AggregateKind {
    Map,
    Set,
    Array,
}

impl AggregateKind {
    /// Returns the values that make up the reply. The iterator is boxed to keep it out of the
    /// recursive stack frames.
    #[inline(never)]
    fn values(self, table: &Table) -> Box<dyn Iterator<Item = Result<Value, CommandError>> + '_> {
        match self {
            Self::Map => Box::new(pairs(table).flat_map(|pair| {
                [pair.clone().map(|(name, _)| name), pair.map(|(_, value)| value)]
            })),
            Self::Set => Box::new(pairs(table).map(|pair| pair.map(|(member, _)| member))),
            Self::Array => Box::new(table.sequence_values().map(|value| value.map_err(lua_error))),
        }
    }
}

fn pairs(table: &Table) -> impl Iterator<Item = Result<(Value, Value), CommandError>> {
    table.pairs().map(|pair| pair.map_err(lua_error))
}

#[inline(never)]
fn field(table: &Table, name: &str) -> Result<Value, CommandError> {
    table.raw_get(name).map_err(lua_error)
}

/// Redis treats errors and status replies as C strings.
fn until_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Removes the line breaks at the end of a string.
fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [start @ .., b'\r' | b'\n'] = text {
        text = start;
    }
    text
}

fn lua_error(error: mlua::Error) -> CommandError {
    format!("ERR {error}").into()
}
