//! Tells the user which data `--skip-unreadable` has left out, and records that in the checkpoint.

use std::{collections::HashSet, sync::Arc};

use parking_lot::Mutex;

use crate::{export::state::ExportCheckpoint, frontend::MessageSink};

pub(super) struct SkipReporter {
    messages: Arc<dyn MessageSink>,
    checkpoint: Arc<Mutex<ExportCheckpoint>>,
    /// The messages that have been shown. An export with columns finds the same gaps in both of its
    /// passes, but reports each gap once.
    reported: Mutex<HashSet<String>>,
}

impl SkipReporter {
    pub(super) fn new(
        messages: Arc<dyn MessageSink>,
        checkpoint: Arc<Mutex<ExportCheckpoint>>,
    ) -> Self {
        if checkpoint.lock().has_skipped {
            messages.show("this export has already skipped the data that its earlier runs listed");
        }
        Self { messages, checkpoint, reported: Mutex::default() }
    }

    pub(super) fn report(&self, skipped: &str) {
        self.checkpoint.lock().has_skipped = true;
        let is_new = self.reported.lock().insert(skipped.to_owned());
        if is_new {
            self.messages.show(&format!("unreadable, so skipped: {skipped}"));
        }
    }
}
