//! The error type that ends a case, and the assertion macros that all cases use.

/// The reason why a case ended early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaseError {
    /// The store did not behave as expected.
    Failed(String),
    /// The store passed the part of the case that its capabilities require. This does not count as
    /// a failure.
    WeakerGuarantee(&'static str),
    /// The backend lacks a feature that the case needs, such as reopening.
    Skipped(&'static str),
}

impl<E: std::error::Error> From<E> for CaseError {
    fn from(error: E) -> Self {
        Self::Failed(format!("unexpected error: {error}"))
    }
}

/// Formats a value for a failure message and truncates it, because values can be several megabytes
/// long.
pub(super) fn brief(value: &impl std::fmt::Debug) -> String {
    const MESSAGE_CHARS_MAX: usize = 600;
    let text = format!("{value:?}");
    if text.len() <= MESSAGE_CHARS_MAX {
        text
    } else {
        format!(
            "{}... ({} bytes)",
            text.chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
            text.len()
        )
    }
}

macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            return Err($crate::CaseError::Failed(format!($($message)+)));
        }
    };
}

// A `match` keeps the temporaries of both operands alive until its end.
macro_rules! ensure_eq {
    ($found:expr, $expected:expr, $($message:tt)+) => {
        match (&$found, &$expected) {
            (found, expected) if *found == *expected => {}
            (found, expected) => {
                return Err($crate::CaseError::Failed(format!(
                    "{}: found {}, expected {}",
                    format_args!($($message)+),
                    $crate::assertions::brief(found),
                    $crate::assertions::brief(expected),
                )));
            }
        }
    };
}

/// Defines a module's list of cases. Each case is implemented by the function with the same name.
macro_rules! cases {
    ($($name:ident: [$($clause:literal),+]),+ $(,)?) => {
        pub(super) const CASES: &[$crate::ConformanceCase] = &[
            $($crate::ConformanceCase { name: stringify!($name), clauses: &[$($clause),+], run: |bed| Box::pin($name(bed)) }),+
        ];
    };
}

pub(super) use {cases, ensure, ensure_eq};
