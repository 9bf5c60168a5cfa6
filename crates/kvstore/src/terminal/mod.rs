//! What is shown: output in each of its forms, escaped for a terminal, and progress.

pub(crate) mod bar;
pub(crate) mod confirm;
pub(crate) mod output;
pub(crate) mod progress;
