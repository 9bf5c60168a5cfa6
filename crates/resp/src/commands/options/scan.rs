//! Parses the cursor and the options of `SCAN`, `SSCAN`, `ZSCAN` and `HSCAN`.

use bytes::Bytes;

use crate::{
    data::glob::Glob,
    error::{CommandError, SYNTAX},
    handler::arguments::{keyword, parse_integer},
};

const NOVALUES_ONLY_IN_HSCAN: CommandError =
    CommandError::text("ERR NOVALUES option can only be used in HSCAN");

/// What a scan returns, which determines the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanTarget {
    Keys,
    Members,
    Fields,
}

/// The options of `SCAN` and of the scans of collections.
pub(crate) struct ScanOptions<'a> {
    pub(crate) pattern: Glob<'a>,
    /// The value of `COUNT`, or 0 if it is absent. Each scan raises this to its own minimum.
    pub(crate) count: usize,
    pub(crate) type_name: Option<String>,
    /// `NOVALUES` clears this.
    pub(crate) has_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn parse(
        mut arguments: &'a [Bytes],
        target: ScanTarget,
    ) -> Result<Self, CommandError> {
        let mut options = Self { pattern: Glob::ALL, count: 0, type_name: None, has_values: true };

        while let Some(option) = arguments.split_off_first() {
            match keyword(option).as_str() {
                "match" => options.pattern = Glob::new(take_value(&mut arguments)?)?,
                "count" => {
                    let count = usize::try_from(parse_integer(take_value(&mut arguments)?)?).ok();
                    options.count = count.filter(|count| *count > 0).ok_or(SYNTAX)?
                }
                "type" if target == ScanTarget::Keys => {
                    options.type_name = Some(keyword(take_value(&mut arguments)?))
                }
                "novalues" if target == ScanTarget::Fields => options.has_values = false,
                "novalues" => return Err(NOVALUES_ONLY_IN_HSCAN),
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }
}

fn take_value<'a>(arguments: &mut &'a [Bytes]) -> Result<&'a Bytes, CommandError> {
    arguments.split_off_first().ok_or(SYNTAX)
}

pub(crate) fn parse_cursor(argument: &[u8]) -> Result<u64, CommandError> {
    let cursor = std::str::from_utf8(argument).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(CommandError::text("ERR invalid cursor"))
}
