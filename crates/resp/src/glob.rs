//! Redis glob patterns (`*`, `?`, `[a-z]`, `[^a]` and `\`), matched against bytes.

use crate::{deadline::Deadline, error::CommandError, limits::PATTERN_BYTES_MAX};

/// A match checks its deadline after backtracking this many times.
const CHECK_EVERY_BACKTRACKS: usize = 64;

/// A pattern of bounded length. Matching only backtracks to the last `*`, so it never takes
/// exponential time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Glob<'a>(&'a [u8]);

impl<'a> Glob<'a> {
    pub(crate) const ALL: Self = Self(b"*");

    pub(crate) fn new(pattern: &'a [u8]) -> Result<Self, CommandError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("ERR pattern must not exceed {PATTERN_BYTES_MAX} bytes").into());
        }
        Ok(Self(pattern))
    }

    /// Returns the literal prefix that all matches share, truncated to valid UTF-8.
    pub(crate) fn prefix(self) -> String {
        let (mut literal, mut rest) = (Vec::new(), self.0);
        loop {
            match rest {
                [] | [b'*' | b'?' | b'[', ..] => break,
                [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                    literal.push(*byte);
                    rest = after;
                }
            }
        }
        literal.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned()
    }

    pub(crate) fn matches(self, name: &[u8]) -> bool {
        self.search(name, || Ok(())).unwrap_or(false)
    }

    /// Like [`Self::matches`], but checks a deadline. Use this for long names or many names,
    /// because the matching time can be proportional to the length of the pattern times the length
    /// of the name.
    pub(crate) fn matches_with_deadline(
        self,
        name: &[u8],
        deadline: &Deadline,
    ) -> Result<bool, CommandError> {
        self.search(name, || deadline.check())
    }

    fn search(
        self,
        mut name: &[u8],
        check: impl Fn() -> Result<(), CommandError>,
    ) -> Result<bool, CommandError> {
        let (mut pattern, mut last_star, mut backtracks) = (self.0, None, 0_usize);
        loop {
            match (pattern, name) {
                ([b'*'], _) | ([], []) => return Ok(true),
                ([b'*', after @ ..], _) => {
                    (pattern, last_star) = (after, Some((after, name)));
                    continue;
                }
                (_, [byte, rest @ ..]) => {
                    if let Some(after) = match_byte(pattern, *byte) {
                        (pattern, name) = (after, rest);
                        continue;
                    }
                }
                (_, []) => {}
            }
            let Some((after, [_, rest @ ..])) = last_star else { return Ok(false) };
            backtracks += 1;
            if backtracks.is_multiple_of(CHECK_EVERY_BACKTRACKS) {
                check()?;
            }
            (pattern, name, last_star) = (after, rest, Some((after, rest)));
        }
    }
}

/// Matches the first element of `pattern` against `byte`, and returns the rest of the pattern if it
/// matches.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_negated, mut class) = match pattern {
        [] => return None,
        [b'?', after @ ..] => return Some(after),
        [b'[', b'^', class @ ..] => (true, class),
        [b'[', class @ ..] => (false, class),
        [b'\\', literal, after @ ..] | [literal, after @ ..] => {
            return (*literal == byte).then_some(after);
        }
    };
    let mut is_member = false;
    loop {
        let (from, to, after) = match class {
            [b'\\', one, after @ ..] => (one, one, after),
            [] => return (is_member != is_negated).then_some(class),
            [b']', after @ ..] => return (is_member != is_negated).then_some(after),
            [from, b'-', to, after @ ..] => (from.min(to), from.max(to), after),
            [one, after @ ..] => (one, one, after),
        };
        is_member |= (from..=to).contains(&&byte);
        class = after;
    }
}
