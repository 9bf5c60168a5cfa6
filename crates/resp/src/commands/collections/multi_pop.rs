//! Parses the arguments of `LMPOP`, `ZMPOP` and their blocking forms.

use bytes::Bytes;

use crate::{
    commands::options::{counts::parse_at_least, timeouts::parse_timeout},
    error::{CommandError, SYNTAX},
    handler::arguments::{keyword, split},
};

/// Distinguishes `LMPOP` and `ZMPOP` from `BLMPOP` and `BZMPOP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PopMode {
    Immediate,
    /// The arguments start with a timeout.
    Blocking,
}

pub(crate) struct MultiPop<'a, E> {
    pub(crate) names: &'a [Bytes],
    /// The end of the collection from which the elements are popped.
    pub(crate) end: E,
    pub(crate) count: u64,
}

impl<'a, E> MultiPop<'a, E> {
    pub(crate) fn parse(
        arguments: &'a [Bytes],
        mode: PopMode,
        parse_end: impl Fn(&[u8]) -> Result<E, CommandError>,
    ) -> Result<Self, CommandError> {
        let (timeout, arguments) = match (mode, arguments) {
            (PopMode::Blocking, [timeout, rest @ ..]) => (Some(timeout), rest),
            _ => (None, arguments),
        };

        let ([key_count], rest) = split(arguments)?;
        let key_count = parse_at_least(key_count, 1, "ERR numkeys should be greater than 0")?;
        let key_count = usize::try_from(key_count).unwrap_or(usize::MAX);
        let (names, options) = rest.split_at_checked(key_count).ok_or(SYNTAX)?;

        let ([end], options) = split(options)?;
        let end = parse_end(end)?;
        let count = parse_pop_count(options)?;

        // The timeout is the first argument, but errors in the other arguments take precedence.
        if let Some(timeout) = timeout {
            parse_timeout(timeout)?;
        }
        Ok(Self { names, end, count })
    }
}

fn parse_pop_count(options: &[Bytes]) -> Result<u64, CommandError> {
    match options {
        [] => Ok(1),
        [option, count, rest @ ..] if keyword(option) == "count" => {
            let count = parse_at_least(count, 1, "ERR count should be greater than 0")?;
            if rest.is_empty() { Ok(count) } else { Err(SYNTAX) }
        }
        _ => Err(SYNTAX),
    }
}
