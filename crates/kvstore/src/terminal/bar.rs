//! Creates `indicatif` progress bars on stderr. They are hidden if stderr is not a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// Parses a bar template. Templates end with a space, because some terminals wrap a line that fills
/// the last column.
pub(super) fn style(template: &str) -> ProgressStyle {
    // The templates are constants, so this should not fail. If it does, fall back to the default
    // bar.
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// Creates a bar that counts records, with a label such as "loading".
pub(crate) fn counted(total: u64, label: &'static str) -> ProgressBar {
    ProgressBar::new(total)
        .with_style(style("{msg}  {wide_bar} {percent:>3} %  {human_pos}/{human_len} records "))
        .with_message(label)
}

pub(crate) fn with_status_message() -> ProgressBar {
    ProgressBar::new(0).with_style(style("{wide_bar} {percent:>3} %  {msg} "))
}
