//! Defines the result of checking one performance target.

use serde::Serialize;

use crate::targets::{Target, Verdict};

/// A performance target with its measured value and verdict.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Finding {
    #[serde(flatten)]
    pub(crate) target: Target,
    pub(crate) figure: Option<f64>,
    pub(crate) verdict: Verdict,
    /// The measurements that the figure is based on, or the reason why there is no figure.
    pub(crate) detail: String,
}
