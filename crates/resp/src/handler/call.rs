//! A command with a client's arguments, and the properties that depend on those arguments.

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_types::Key;
use smallvec::SmallVec;

use crate::{
    data::databases::DatabaseNumber,
    handler::{
        command::CommandSpec,
        properties::{CommandFlag, CommandKind},
    },
};

/// Copying this many bytes counts as one [step](CommandCall::steps).
pub(crate) const STEP_BYTES: usize = 256;

#[derive(Debug, Clone)]
pub(crate) struct CommandCall {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) arguments: SmallVec<Bytes, 3>,
}

impl CommandCall {
    /// Returns the number of arguments, including the command name.
    pub(crate) fn len_with_name(&self) -> usize {
        self.arguments.len() + 1
    }

    /// Estimates the work of the call in *steps*, each of which stands for one small operation.
    pub(crate) fn steps(&self) -> usize {
        let bytes: usize = self.arguments.iter().map(Bytes::len).sum();
        let extra = self.spec.options.steps.map_or(0, |steps| steps(&self.arguments));
        1 + self.arguments.len() / 4 + bytes / STEP_BYTES + extra
    }

    /// Like [`CommandSpec::may_write`], but excludes a call whose arguments show that it only reads.
    pub(crate) fn may_write(&self) -> bool {
        let only_reads = self.spec.options.only_reads;
        self.spec.may_write() && !only_reads.is_some_and(|only_reads| only_reads(&self.arguments))
    }

    /// Returns whether the call may be slow or use keys that are not known in advance.
    pub(crate) fn may_block(&self) -> bool {
        self.spec.may_block() || self.spec.reads_undeclared_keys(&self.arguments)
    }

    /// Returns whether the call is a large delete, which has a dedicated way to run if it is not part
    /// of a transaction.
    pub(crate) fn is_bulk_deletion(&self) -> bool {
        self.spec.kind == CommandKind::Flush || self.spec.deletes_in_bulk(self.len_with_name())
    }

    /// Returns the database that is selected after the call.
    pub(crate) fn database_after(&self, database: DatabaseNumber) -> DatabaseNumber {
        match &*self.arguments {
            [number] if self.spec.has(CommandFlag::Selects) => {
                DatabaseNumber::parse(number).unwrap_or(database)
            }
            _ => database,
        }
    }

    /// Returns the keys of the call. Invalid keys are skipped here and rejected by the handler.
    pub(crate) fn keys(
        &self,
        database: DatabaseNumber,
    ) -> impl Iterator<Item = (Key, ReadRequirement)> {
        let Self { spec, arguments } = self;
        let need = spec.options.needs.map_or(spec.read_requirement, |needs| needs(arguments));
        spec.key_names(arguments).filter_map(move |name| Some((database.key(name).ok()?, need)))
    }
}
