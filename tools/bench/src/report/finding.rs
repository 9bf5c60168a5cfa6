//! Defines the result of checking one performance target.

use serde::Serialize;

use crate::targets::{PerformanceTarget, TargetVerdict};

/// A performance target with its measured value and verdict.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct TargetResult {
    #[serde(flatten)]
    pub(crate) target: PerformanceTarget,
    pub(crate) figure: Option<f64>,
    pub(crate) verdict: TargetVerdict,
    /// The measurements that the figure is based on, or the reason why there is no figure.
    pub(crate) detail: String,
}
