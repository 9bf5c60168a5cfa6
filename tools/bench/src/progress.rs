//! Progress messages on stderr; stdout is for the results.

/// Prints a progress message.
macro_rules! progress {
    ($($part:tt)*) => { eprintln!("  {}", format_args!($($part)*)) };
}

pub(crate) use progress;
