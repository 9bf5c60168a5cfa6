//! A command as it was received, with its row of the command table. Connections and HTTP batches
//! both use this type.

use std::{ops::Range, sync::atomic::Ordering};

use bytes::Bytes;

use crate::{
    commands::COMMAND_TABLE,
    error::{CommandError, display_bytes},
    handler::{
        call::CommandCall,
        command::CommandSpec,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    node::state::RespNode,
    protocol::reply::Reply,
};

/// The approximate length to which the error for an unknown command quotes its arguments.
const PREVIEW_BYTES_MAX: usize = 128;

/// A command as it was received.
#[derive(Clone, Copy)]
pub(crate) struct RespRequest<'a> {
    /// The command's specification. `table_index` is its index in the command table, or an index
    /// past the end if the command is unknown.
    pub(crate) spec: Option<&'static CommandSpec>,
    pub(crate) table_index: usize,
    pub(crate) bytes: &'a Bytes,
    /// The ranges of the command name and its arguments in `bytes`.
    pub(crate) argument_ranges: &'a [Range<usize>],
}

impl<'a> RespRequest<'a> {
    /// Looks up the command that the first argument names.
    #[inline]
    pub(crate) fn new(bytes: &'a Bytes, argument_ranges: &'a [Range<usize>]) -> Self {
        let name = argument_ranges.first().and_then(|name| bytes.get(name.clone()));
        let (table_index, spec) = match name.and_then(|name| COMMAND_TABLE.find(name)) {
            Some((index, spec)) => (index, Some(spec)),
            None => (COMMAND_TABLE.specs.len(), None),
        };
        Self { spec, table_index, bytes, argument_ranges }
    }

    /// Returns an argument, or an empty slice if the command has no such argument.
    pub(crate) fn argument(&self, index: usize) -> &'a [u8] {
        let range = self.argument_ranges.get(index);
        range.and_then(|range| self.bytes.get(range.clone())).unwrap_or_default()
    }

    /// Returns the specification if the command is known and has a valid number of arguments.
    pub(crate) fn valid_spec(&self) -> Option<&'static CommandSpec> {
        self.spec.filter(|spec| spec.accepts(self.argument_ranges.len()))
    }

    /// Like [`Self::valid_spec`], but also checks the subcommand.
    #[inline]
    pub(crate) fn checked_spec(&self) -> Result<&'static CommandSpec, CommandError> {
        let spec = self.valid_spec().ok_or_else(|| self.validation_error())?;
        if let Some(subcommands) = spec.options.subcommands {
            subcommands.check(self.argument(1), self.argument_ranges.len())?;
        }
        Ok(spec)
    }

    pub(crate) fn name(&self) -> &'static str {
        self.spec.map_or("unknown", |spec| spec.name)
    }

    pub(crate) fn action(&self) -> Option<ConnectionAction> {
        self.spec?.options.action
    }

    pub(crate) fn changes_subscriptions(&self) -> bool {
        use ConnectionAction::{Subscribe, Unsubscribe};
        matches!(self.action(), Some(Subscribe(_) | Unsubscribe(_)))
    }

    /// Returns the arguments after the command name.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = Bytes> {
        self.argument_ranges.iter().skip(1).map(|argument| self.bytes.slice(argument.clone()))
    }

    pub(crate) fn call(&self) -> Option<CommandCall> {
        Some(CommandCall { spec: self.valid_spec()?, arguments: self.arguments().collect() })
    }

    /// Adds the command's reply to the metrics and to the counters of `INFO`.
    #[inline]
    pub(crate) fn count_reply(&self, node: &RespNode, reply: &Reply) {
        let has_failed = matches!(reply, Reply::Error(_));
        node.metrics.count(self.table_index, has_failed, 1);
        if has_failed {
            node.stats.errors.fetch_add(1, Ordering::Relaxed);
        }

        let is_lookup = self.spec.is_some_and(|spec| spec.has(CommandFlag::Lookup));
        let values = match reply {
            Reply::Bulk(_) | Reply::Null if is_lookup => std::slice::from_ref(reply),
            Reply::Array(values) if is_lookup => values,
            _ => &[],
        };
        let misses = values.iter().filter(|value| matches!(value, Reply::Null)).count();
        node.stats.count_lookups(values.len(), misses);
    }

    #[cold]
    pub(crate) fn log_if_unsupported(&self, node: &RespNode) {
        let name = self.argument(0);
        let subcommand = self.argument(1);
        let Some(spec) = self.spec else {
            node.unsupported.log(&[name]);
            return;
        };

        if spec.options.subcommands.is_some_and(|known| !known.contains(subcommand)) {
            node.unsupported.log(&[name, subcommand]);
        }
    }

    /// Returns the key that the request log shows.
    pub(super) fn logged_key(&self) -> Option<String> {
        let call = self.call().filter(|call| call.spec.kind != CommandKind::Script)?;
        let name = call.spec.key_names(&call.arguments).next()?;
        Some(display_bytes(name).into_owned())
    }

    /// Returns the error for an unknown command or a wrong number of arguments.
    #[cold]
    fn validation_error(&self) -> CommandError {
        if let Some(spec) = self.spec {
            return CommandError::arity(spec.name);
        }

        let mut preview = String::new();
        for argument in (1..self.argument_ranges.len()).map(|index| self.argument(index)) {
            let remaining = PREVIEW_BYTES_MAX.saturating_sub(preview.len());
            if remaining == 0 {
                break;
            }
            let shown = argument.get(..remaining).unwrap_or(argument);
            preview += &format!("'{}' ", display_bytes(shown));
        }

        let name = display_bytes(self.argument(0));
        format!("ERR unknown command '{name}', with args beginning with: {preview}").into()
    }
}
