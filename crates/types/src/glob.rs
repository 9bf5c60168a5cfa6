//! Redis glob patterns (`*`, `?`, `[a-z]`, `[^a]` and `\`), matched against bytes. Matching only
//! backtracks to the last `*`, so it never takes exponential time.

use std::{convert::Infallible, ops::RangeInclusive};

/// A match calls its check after backtracking this many times.
const CHECK_EVERY_BACKTRACKS: usize = 64;

/// Returns whether the pattern matches the whole name.
#[must_use]
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_with_check(pattern, name, || Ok::<_, Infallible>(())).unwrap_or(false)
}

/// Like [`matches()`], but calls `check` periodically, so that the caller can stop a long match.
///
/// # Errors
/// Returns the first error of `check`.
pub fn matches_with_check<E>(
    pattern: &[u8],
    name: &[u8],
    check: impl Fn() -> Result<(), E>,
) -> Result<bool, E> {
    let mut position = Position { pattern, name };
    let mut after_last_star = None;
    let mut backtracks = 0_usize;

    loop {
        position = match match_until_star(position) {
            Progress::Matched => return Ok(true),
            Progress::PassedStar(after_star) => after_star,
            Progress::Mismatch => {
                // Try again with the last `*` consuming one more byte of the name.
                let Some(retry) = after_last_star.and_then(Position::skip_name_byte) else {
                    return Ok(false);
                };

                backtracks += 1;
                if backtracks.is_multiple_of(CHECK_EVERY_BACKTRACKS) {
                    check()?;
                }
                retry
            }
        };
        after_last_star = Some(position);
    }
}

/// The parts of the pattern and of the name that remain to be matched.
#[derive(Clone, Copy)]
struct Position<'a> {
    pattern: &'a [u8],
    name: &'a [u8],
}

impl Position<'_> {
    /// Returns `None` at the end of the name.
    #[inline]
    fn skip_name_byte(self) -> Option<Self> {
        let (_, name) = self.name.split_first()?;
        Some(Self { name, ..self })
    }
}

/// The reason why [`match_until_star`] stopped.
enum Progress<'a> {
    /// The whole name matches.
    Matched,
    /// Everything before a `*` matches. This is the position after that `*`.
    PassedStar(Position<'a>),
    Mismatch,
}

/// Matches one byte after another, without backtracking.
#[inline]
fn match_until_star(Position { mut pattern, mut name }: Position<'_>) -> Progress<'_> {
    loop {
        match pattern {
            // A final `*` matches whatever remains of the name.
            [b'*'] => return Progress::Matched,
            [b'*', after_star @ ..] => {
                return Progress::PassedStar(Position { pattern: after_star, name });
            }
            _ => {}
        }

        let Some((byte, after_byte)) = name.split_first() else {
            return if pattern.is_empty() { Progress::Matched } else { Progress::Mismatch };
        };
        let Some(after_element) = match_byte(pattern, *byte) else { return Progress::Mismatch };
        pattern = after_element;
        name = after_byte;
    }
}

/// Matches the first element of `pattern` against `byte`, and returns the rest of the pattern if it
/// matches.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', after @ ..] => Some(after),
        [b'[', b'^', class @ ..] => {
            let (is_member, after) = search_class(class, byte);
            (!is_member).then_some(after)
        }
        [b'[', class @ ..] => {
            let (is_member, after) = search_class(class, byte);
            is_member.then_some(after)
        }
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte).then_some(after),
    }
}

/// Returns whether a class such as `a-z_]` contains `byte`, and the pattern after the class. A
/// class without a closing bracket extends to the end of the pattern.
#[inline]
fn search_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    while let Some((range, after_range)) = split_first_range(class) {
        is_member |= range.contains(&byte);
        class = after_range;
    }
    (is_member, class.strip_prefix(b"]").unwrap_or(class))
}

/// Splits the first byte or range of bytes off a class. Returns `None` at the end of the class.
#[inline]
fn split_first_range(class: &[u8]) -> Option<(RangeInclusive<u8>, &[u8])> {
    match class {
        [] | [b']', ..] => None,
        [b'\\', escaped, after @ ..] => Some((*escaped..=*escaped, after)),
        // The ends of a range may be in either order.
        [from, b'-', to, after @ ..] => Some((*from.min(to)..=*from.max(to), after)),
        [single, after @ ..] => Some((*single..=*single, after)),
    }
}
