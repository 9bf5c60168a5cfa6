//! `Finding`: a performance target with its measured value and verdict.

use serde::Serialize;

use crate::targets::{Target, Verdict};

/// A performance target with its measured value and verdict.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Finding {
    #[serde(flatten)]
    pub(crate) target: Target,
    pub(crate) figure: Option<f64>,
    pub(crate) verdict: Verdict,
    /// The measurements behind the figure, or the reason why there is none.
    pub(crate) detail: String,
}
