//! The part of a connection's settings that exists while tracking is on.

use std::sync::Arc;

use super::{
    options::{TrackingMode, TrackingOptions},
    table::TrackerId,
};

#[derive(Debug, Clone)]
pub(crate) struct TrackingSettings {
    pub(crate) options: Arc<TrackingOptions>,
    /// This is `None` until the run with the connection's `CLIENT TRACKING ON` has ended.
    pub(crate) id: Option<TrackerId>,
    /// Whether `CLIENT CACHING` has made the next command an exception to `OPTIN` or `OPTOUT`.
    pub(crate) is_exception: bool,
}

impl TrackingSettings {
    /// Returns whether the client may cache the reply to its next command.
    pub(crate) fn tracks_reads(&self) -> bool {
        match self.options.mode {
            TrackingMode::AllReads | TrackingMode::Broadcast(_) => true,
            TrackingMode::OptIn => self.is_exception,
            TrackingMode::OptOut => !self.is_exception,
        }
    }
}
