//! Defines the measured value of a headline figure.

use serde::Serialize;

use crate::figures::Figure;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Finding {
    #[serde(flatten)]
    pub(crate) subject: Figure,
    pub(crate) figure: f64,
    /// The measurements that the figure is based on.
    pub(crate) detail: String,
}
