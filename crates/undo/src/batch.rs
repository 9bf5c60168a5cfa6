//! Writes ordinary entries to the server in batches. A batch is atomic, so one rejected key fails
//! all of them. A rejected batch is therefore halved until the cause is a single key.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use kvstore_client::{Client, EncodedItems};
use kvstore_transfer::{IMPORT_BATCH_BYTES_MAX, ItemsRequest, send_items};

use crate::{
    collections::new_idempotency_key,
    frontend::UndoFrontend,
    key_copy::{KeyCopy, concerns_some_keys},
    mode::UndoMode,
    report::UndoReport,
};

/// Collects entries until they fill one request.
pub(crate) struct BatchWriter<'a> {
    target: &'a Client,
    mode: UndoMode,
    frontend: &'a dyn UndoFrontend,
    pending: Vec<&'a KeyCopy>,
    pending_value_bytes: usize,
}

/// An item of a batch request.
#[derive(serde::Serialize)]
struct PutItem<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis_name: Option<&'a str>,
    value: String,
    encoding: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'static str>,
}

impl<'a> BatchWriter<'a> {
    pub(crate) const fn new(
        target: &'a Client,
        mode: UndoMode,
        frontend: &'a dyn UndoFrontend,
    ) -> Self {
        Self { target, mode, frontend, pending: Vec::new(), pending_value_bytes: 0 }
    }

    /// Adds `copy` to the batch. If the value does not fit, writes the batch first.
    pub(crate) async fn add(
        &mut self,
        copy: &'a KeyCopy,
        report: &mut UndoReport,
    ) -> anyhow::Result<()> {
        let value_bytes = copy.value().len();
        if self.pending_value_bytes + value_bytes > IMPORT_BATCH_BYTES_MAX {
            self.flush(report).await?;
        }

        self.pending_value_bytes += value_bytes;
        self.pending.push(copy);
        Ok(())
    }

    /// Writes the pending entries.
    pub(crate) async fn flush(&mut self, report: &mut UndoReport) -> anyhow::Result<()> {
        let batch = std::mem::take(&mut self.pending);
        self.pending_value_bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }

        let mut unsent_parts = vec![batch.as_slice()];
        while let Some(part) = unsent_parts.pop() {
            let items = self.encode(part)?;
            let request = ItemsRequest::Batch(&new_idempotency_key()?);
            let Err(error) = send_items(self.target, &items, request).await else {
                for copy in part {
                    copy.count_as_copied(report);
                }
                continue;
            };

            if let [only_copy] = part {
                // This fails, and ends the undo, if the error would affect the other keys too.
                only_copy.count_as_rejected(error, report, self.frontend)?;
            } else if concerns_some_keys(&error) {
                // `unsent_parts` is a stack, so this order sends the first half first.
                let (first_half, second_half) = part.split_at(part.len() / 2);
                unsent_parts.push(second_half);
                unsent_parts.push(first_half);
            } else {
                return Err(error.into());
            }
        }
        Ok(())
    }

    fn encode(&self, copies: &[&KeyCopy]) -> serde_json::Result<EncodedItems> {
        let mut items = EncodedItems::for_undo();
        for copy in copies {
            let item = PutItem {
                key: copy.to.key.as_str(),
                redis_name: copy.to.redis_name.as_deref(),
                value: BASE64_STANDARD.encode(copy.value()),
                encoding: "base64",
                content_type: copy.content_type(),
                expires_at: copy.entry.header.expires_at.map(kvstore_archive::format_time),
                if_none_match: if self.mode.overwrites { None } else { Some("*") },
            };
            items.push(&serde_json::to_vec(&item)?);
        }
        Ok(items)
    }
}
