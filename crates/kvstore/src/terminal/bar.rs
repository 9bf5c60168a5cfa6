//! Progress bars on stderr, laid out by indicatif, and hidden where stderr is no terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// A template ends with a space: a line that fills the last column makes some terminals begin another.
pub(super) fn style(template: &str) -> ProgressStyle {
    // The templates are constants: should one not parse, the plain bar is shown.
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

/// A bar of records that are `doing` something.
pub(crate) fn counted(total: u64, label: &'static str) -> ProgressBar {
    ProgressBar::new(total)
        .with_style(style("{msg}  {wide_bar} {percent:>3} %  {human_pos}/{human_len} records "))
        .with_message(label)
}

pub(crate) fn message() -> ProgressBar {
    ProgressBar::new(0).with_style(style("{wide_bar} {percent:>3} %  {msg} "))
}
