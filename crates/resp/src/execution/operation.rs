//! Defines `Operation`, the unit that is atomic and gets one reply, and the lists of operations and
//! results that the executor works with.

use std::{
    ops::{Deref, Range},
    sync::Arc,
};

use kvstore_service::{DeclaredKeys, ReadRequirement};
use kvstore_types::{Key, Revision};
use smallvec::SmallVec;

use crate::{
    data::databases::DatabaseNumber,
    handler::{call::CommandCall, command::CommandResult, memory_meter::MemoryMeter},
    limits::RUN_KEYS_MAX,
};

pub(crate) type KeyRevisions = Vec<(Key, Option<Revision>)>;

#[derive(Clone)]
pub(crate) enum Operation {
    Command(CommandCall),
    /// The commands between `MULTI` and `EXEC`, with the watched keys.
    Exec(Vec<CommandCall>, KeyRevisions),
}

/// Consecutive operations of one client. Cloning and splitting them is cheap.
#[derive(Clone)]
pub(crate) struct Operations {
    all: Arc<SmallVec<[Operation; 1]>>,
    range: Range<usize>,
}

/// The results of several operations, together with their memory reservation.
#[derive(Default)]
pub(crate) struct CommandResults {
    pub(crate) results: SmallVec<[CommandResult; 1]>,
    pub(crate) meter: MemoryMeter,
}

impl CommandResults {
    pub(crate) fn one(result: CommandResult) -> Self {
        Self { results: [result].into(), meter: MemoryMeter::default() }
    }
}

impl Operation {
    pub(crate) fn calls(&self) -> &[CommandCall] {
        match self {
            Self::Command(call) => std::slice::from_ref(call),
            Self::Exec(calls, _) => calls,
        }
    }

    pub(crate) fn watched(&self) -> &[(Key, Option<Revision>)] {
        if let Self::Exec(_, watched) = self { watched } else { &[] }
    }

    pub(crate) const fn is_exec(&self) -> bool {
        matches!(self, Self::Exec(..))
    }

    pub(crate) fn may_write(&self) -> bool {
        self.calls().iter().any(CommandCall::may_write)
    }
}

impl Operations {
    pub(crate) fn one(call: CommandCall) -> Self {
        Self::new([Operation::Command(call)])
    }

    pub(crate) fn new(all: impl Into<SmallVec<[Operation; 1]>>) -> Self {
        let all = Arc::new(all.into());
        Self { range: 0..all.len(), all }
    }

    pub(super) fn slice(&self, range: Range<usize>) -> Self {
        let offset = self.range.start;
        Self { all: Arc::clone(&self.all), range: offset + range.start..offset + range.end }
    }

    /// Returns the command if there is only one, and it is not in a `MULTI` block.
    pub(super) fn single_call(&self) -> Option<&CommandCall> {
        if let [Operation::Command(call)] = &**self { Some(call) } else { None }
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = &CommandCall> {
        self.iter().flat_map(Operation::calls)
    }

    /// Returns the keys of the operations for which `is_included` returns `true`.
    pub(super) fn keys(
        &self,
        mut database: DatabaseNumber,
        is_included: impl Fn(&Operation) -> bool,
    ) -> DeclaredKeys {
        let mut keys = DeclaredKeys::with_capacity(self.len());
        for operation in self.iter().filter(|operation| is_included(operation)) {
            for (key, _) in operation.watched() {
                keys.push((key.clone(), ReadRequirement::Header));
            }

            for call in operation.calls() {
                database = call.database_after(database);
                keys.reserve(call.spec.keys_max(call.arguments.len()).min(RUN_KEYS_MAX));
                call.keys(database).for_each(|key| keys.push(key));
            }
        }
        keys
    }
}

impl Deref for Operations {
    type Target = [Operation];

    fn deref(&self) -> &[Operation] {
        self.all.get(self.range.clone()).unwrap_or_default()
    }
}
