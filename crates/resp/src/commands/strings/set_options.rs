//! Parses the options of `SET` and `GETEX`.

use bytes::Bytes;
use kvstore_service::ReadRequirement;

use crate::{
    commands::options::expire_time::{EX, EXAT, PX, PXAT, TimeUnit},
    error::{CommandError, SYNTAX},
    handler::arguments::keyword,
};

#[derive(Debug, Default)]
pub(super) struct SetOptions<'a> {
    pub(super) condition: Option<KeyCondition>,
    pub(super) returns_previous: bool,
    pub(super) expiry: ExpiryOption<'a>,
}

/// The state that a key must have for `SET` to write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyCondition {
    Missing,
    Exists,
}

/// The expiration option of `SET` or `GETEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum ExpiryOption<'a> {
    #[default]
    Unspecified,
    Keep,
    Persist,
    At(TimeUnit, &'a [u8]),
}

impl<'a> SetOptions<'a> {
    /// Parses the options. As in Redis, an option may be repeated, but conflicting options are an
    /// error.
    pub(super) fn parse(command: &str, arguments: &'a [Bytes]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();

        while let Some(option) = arguments.next() {
            match (command, keyword(option).as_str()) {
                ("set", "nx") => options.set_condition(KeyCondition::Missing)?,
                ("set", "xx") => options.set_condition(KeyCondition::Exists)?,
                ("set", "get") => options.returns_previous = true,
                ("set", "keepttl") => options.set_expiry(ExpiryOption::Keep)?,
                ("getex", "persist") => options.set_expiry(ExpiryOption::Persist)?,
                (_, "ex") => options.set_expiry(ExpiryOption::at(EX, arguments.next())?)?,
                (_, "px") => options.set_expiry(ExpiryOption::at(PX, arguments.next())?)?,
                (_, "exat") => options.set_expiry(ExpiryOption::at(EXAT, arguments.next())?)?,
                (_, "pxat") => options.set_expiry(ExpiryOption::at(PXAT, arguments.next())?)?,
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }

    fn set_condition(&mut self, condition: KeyCondition) -> Result<(), CommandError> {
        if self.condition.is_some_and(|previous| previous != condition) {
            return Err(SYNTAX);
        }

        self.condition = Some(condition);
        Ok(())
    }

    /// Fails if a different expiration option has already been given.
    fn set_expiry(&mut self, expiry: ExpiryOption<'a>) -> Result<(), CommandError> {
        let is_compatible = match (self.expiry, expiry) {
            (ExpiryOption::Unspecified, _) => true,
            (ExpiryOption::At(previous_unit, _), ExpiryOption::At(unit, _)) => {
                previous_unit == unit
            }
            (previous, _) => previous == expiry,
        };
        if !is_compatible {
            return Err(SYNTAX);
        }

        self.expiry = expiry;
        Ok(())
    }
}

impl<'a> ExpiryOption<'a> {
    fn at(unit: TimeUnit, time: Option<&'a Bytes>) -> Result<Self, CommandError> {
        Ok(Self::At(unit, time.ok_or(SYNTAX)?))
    }
}

/// Returns how much of the previous value a `SET` with these arguments has to read.
pub(crate) fn set_needs(arguments: &[Bytes]) -> ReadRequirement {
    let options = if let [_key, _value, options @ ..] = arguments { options } else { &[] };
    let has = |name: &[u8]| options.iter().any(|option| option.eq_ignore_ascii_case(name));

    if has(b"get") {
        ReadRequirement::Bytes
    } else if has(b"nx") || has(b"xx") || has(b"keepttl") {
        ReadRequirement::Header
    } else {
        ReadRequirement::Nothing
    }
}
