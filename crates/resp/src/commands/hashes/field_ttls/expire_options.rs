//! Parses the arguments of `HEXPIRE` and its variants, with the error messages of Redis 8. The
//! condition may come before or after the list that starts with `FIELDS`.

use bytes::Bytes;
use kvstore_service::{FieldDeadline, FieldExpiry};

use super::arguments::{NO_FIELDS, REPEATED_FIELDS, is_fields, take_counted, unknown_argument};
use crate::{
    commands::options::expire_time::TimeUnit,
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::CommandContext,
    },
};

/// The arguments of `HEXPIRE` and its variants after the key.
pub(super) struct ExpireArguments<'a> {
    pub(crate) deadline: FieldDeadline,
    pub(crate) condition: ExpireCondition,
    pub(crate) fields: &'a [Bytes],
}

impl<'a> ExpireArguments<'a> {
    pub(crate) fn parse(
        context: &CommandContext<'_>,
        command: &str,
        unit: TimeUnit,
        arguments: &'a [Bytes],
    ) -> Result<Self, CommandError> {
        let ([time], mut rest) = split(arguments)?;
        let deadline = unit.parse_field_deadline(context, command, time)?;

        let mut fields = None;
        let mut condition = ExpireCondition::Always;
        let mut has_conflict = false;
        while let Some(option) = rest.split_off_first() {
            if is_fields(option) {
                if fields.is_some() {
                    return Err(REPEATED_FIELDS);
                }
                fields = Some(Self::take_fields(&mut rest)?);
                continue;
            }

            // A condition may be repeated. Two different ones are reported after all other errors.
            let parsed = ExpireCondition::parse(option)?;
            if condition != ExpireCondition::Always && condition != parsed {
                has_conflict = true;
            }
            condition = parsed;
        }

        let fields = fields.ok_or(NO_FIELDS)?;
        if has_conflict {
            return Err(CommandError::text("ERR Multiple condition flags specified"));
        }
        Ok(Self { deadline, condition, fields })
    }

    fn take_fields(rest: &mut &'a [Bytes]) -> Result<&'a [Bytes], CommandError> {
        if rest.len() < 2 {
            return Err(CommandError::text(
                "ERR FIELDS requires at least numfields and one field argument",
            ));
        }
        take_counted(rest, 1, "ERR Parameter `numFields` should be greater than 0")
    }
}

/// The condition under which `HEXPIRE` changes a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpireCondition {
    Always,
    WithoutTtl,
    WithTtl,
    Later,
    Earlier,
}

impl ExpireCondition {
    fn parse(option: &[u8]) -> Result<Self, CommandError> {
        match keyword(option).as_str() {
            "nx" => Ok(Self::WithoutTtl),
            "xx" => Ok(Self::WithTtl),
            "gt" => Ok(Self::Later),
            "lt" => Ok(Self::Earlier),
            _ => Err(unknown_argument(option)),
        }
    }

    /// A field without a TTL counts as expiring later than any deadline.
    pub(super) fn allows(self, current: FieldExpiry, new: FieldDeadline) -> bool {
        let current = current.deadline();
        match self {
            Self::Always => true,
            Self::WithoutTtl => current.is_none(),
            Self::WithTtl => current.is_some(),
            Self::Later => current.is_some_and(|current| new > current),
            Self::Earlier => current.is_none_or(|current| new < current),
        }
    }
}
