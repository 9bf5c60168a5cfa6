//! Redis glob patterns (`*`, `?`, `[a-z]`, `[^a]` and `\`), matched against bytes. Matching only
//! backtracks to the last `*`, so it never takes exponential time.

use std::convert::Infallible;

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
    mut pattern: &[u8],
    mut name: &[u8],
    check: impl Fn() -> Result<(), E>,
) -> Result<bool, E> {
    // The pattern after the last `*`, and the part of the name that this `*` has not consumed.
    let mut last_star = None;
    let mut backtracks = 0_usize;

    loop {
        match (pattern, name) {
            ([b'*'], _) | ([], []) => return Ok(true),
            ([b'*', after @ ..], _) => {
                pattern = after;
                last_star = Some((after, name));
                continue;
            }
            (_, [byte, rest @ ..]) => {
                if let Some(after) = match_byte(pattern, *byte) {
                    pattern = after;
                    name = rest;
                    continue;
                }
            }
            (_, []) => {}
        }

        // After a mismatch, the last `*` consumes one more byte.
        let Some((after, [_, rest @ ..])) = last_star else { return Ok(false) };
        backtracks += 1;
        if backtracks.is_multiple_of(CHECK_EVERY_BACKTRACKS) {
            check()?;
        }

        pattern = after;
        name = rest;
        last_star = Some((after, rest));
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
