//! Prints progress messages to stderr, so that stdout contains only the results.

/// Prints a progress message.
macro_rules! progress {
    ($($part:tt)*) => { eprintln!("  {}", format_args!($($part)*)) };
}

pub(crate) use progress;
