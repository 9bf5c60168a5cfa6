//! Limits the size of a line that an export has [marked as large](crate::large_line). The limit
//! follows from the settings of the destination, so a line that cannot be stored takes no more
//! memory than one that can.

use std::cell::OnceCell;

use kvstore_client::Client;
use kvstore_types::limits::{BODY_BYTES_MAX_DEFAULT, VALUE_BYTES_MAX_DEFAULT};
use memchr::memmem;
use serde_json::Value;
use tokio::runtime::Handle;

use crate::{
    import::record::value_size::large_value_bytes,
    large_line::MARKED_START,
    limits::{IMPORT_LINE_BYTES_MAX, LARGE_LINE_BYTES_MAX, LARGE_LINE_EXTRA_BYTES},
};

/// JSON writes a control character as six bytes.
const ESCAPED_SIZE_FACTOR: usize = 6;
/// The field after the key starts within this many bytes.
const BEGINNING_BYTES: usize = 2 << 10;

/// The default value assumes a server with the default settings.
#[derive(Default)]
pub(crate) struct LargeLineLimit {
    server: Option<(Client, Handle)>,
    health: OnceCell<Option<Value>>,
}

/// A size limit of the server.
struct ServerLimit {
    flag: &'static str,
    bytes: usize,
}

impl LargeLineLimit {
    /// Must be called within a Tokio runtime. The limit must then be used on another thread.
    pub(crate) fn of_server(client: Client) -> Self {
        Self { server: Some((client, Handle::current())), health: OnceCell::new() }
    }

    /// Returns the maximum size of the line with this beginning.
    pub(super) fn bytes_max(&self, line: &[u8]) -> usize {
        let Some(limit) = self.server_limit(line) else { return IMPORT_LINE_BYTES_MAX };
        limit
            .bytes
            .saturating_mul(ESCAPED_SIZE_FACTOR)
            .saturating_add(LARGE_LINE_EXTRA_BYTES)
            .clamp(IMPORT_LINE_BYTES_MAX, LARGE_LINE_BYTES_MAX)
    }

    /// Returns the message for the line with this beginning, which is too long.
    pub(super) fn explain(&self, line: &[u8]) -> String {
        match self.server_limit(line) {
            Some(ServerLimit { flag, bytes }) => format!(
                "the entry has more than {} bytes of JSON, which is too much for the server's \
                 limit of {bytes} bytes; raise its {flag}",
                self.bytes_max(line)
            ),
            None => format!(
                "the entry exceeds the import limit of {IMPORT_LINE_BYTES_MAX} bytes; store it \
                 with `kvstore put KEY --file FILE`, and make sure that the server's \
                 --max-value-bytes and --max-body-bytes allow it"
            ),
        }
    }

    /// Returns a message if the value of a marked line is too large. Sending it would take more
    /// copies, and the server would only object to the size of the request.
    pub(super) fn check_value(&self, line: &[u8]) -> Option<String> {
        if !line.starts_with(MARKED_START) {
            return None;
        }

        let limit = self.value_bytes_max();
        let bytes = large_value_bytes(line, limit)?;
        (bytes > limit).then(|| {
            format!(
                "the value has {bytes} bytes, which is too much for the server's limit of {limit} \
                 bytes; raise its --max-value-bytes"
            )
        })
    }

    /// Returns the limit for the data of a line, or `None` if the line is not marked.
    fn server_limit(&self, line: &[u8]) -> Option<ServerLimit> {
        if !line.starts_with(MARKED_START) {
            return None;
        }

        // One element can have several values, so only the size of a request limits it. A Redis
        // name can be too long to look past it for `append`.
        let beginning = line.get(..BEGINNING_BYTES).unwrap_or(line);
        let may_be_append = [r#"","append":"#, r#"","redis_name":"#]
            .iter()
            .any(|field| memmem::find(beginning, field.as_bytes()).is_some());

        Some(if may_be_append {
            let bytes = self.setting("max_body_bytes").unwrap_or(BODY_BYTES_MAX_DEFAULT);
            ServerLimit { flag: "--max-body-bytes", bytes }
        } else {
            ServerLimit { flag: "--max-value-bytes", bytes: self.value_bytes_max() }
        })
    }

    fn value_bytes_max(&self) -> usize {
        self.setting("max_value_bytes").unwrap_or(VALUE_BYTES_MAX_DEFAULT)
    }

    /// Asks the server on first use, because few imports have a marked line.
    fn setting(&self, name: &str) -> Option<usize> {
        let health = self.health.get_or_init(|| {
            let (client, runtime) = self.server.as_ref()?;
            Some(runtime.block_on(client.health()).ok()?.document)
        });
        health.as_ref()?.get(name)?.as_u64()?.try_into().ok()
    }
}
