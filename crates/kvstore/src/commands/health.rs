//! `kvstore health`: reports the health of a node.

use std::io::Write;

use clap::{Args, ValueEnum};
use kvstore_client::ClientError;
use kvstore_text::escape;
use serde_json::Value;

use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{output, streams},
};

/// Check the health of a node
#[derive(Debug, Args)]
pub(super) struct HealthCommand {
    /// Output format [default: text on a terminal, otherwise json]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<HealthFormat>,

    /// Print the full health report as text
    #[arg(long, short)]
    verbose: bool,

    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum HealthFormat {
    /// The status as one word, or with `-v` one line per field
    Text,
    /// One JSON document
    Json,
}

impl HealthCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let health = self.fetch().await?;

        let prefers_text = self.verbose || output::stdout_is_terminal();
        let default_format = if prefers_text { HealthFormat::Text } else { HealthFormat::Json };
        match self.output.unwrap_or(default_format) {
            HealthFormat::Text if self.verbose => {
                writeln!(streams::stdout(), "{}", format_lines(&health.document))?
            }
            HealthFormat::Text => {
                let status =
                    health.document.get("status").and_then(Value::as_str).unwrap_or("unknown");
                writeln!(streams::stdout(), "{}", escape(status.as_bytes()))?;
            }
            HealthFormat::Json => output::print_document(&health.document)?,
        }

        Ok(if health.healthy { Exit::Ok } else { Exit::NotFoundOrUnhealthy })
    }

    /// Requests the node's health. After a TLS-related error, retries the local server over TLS
    /// without verifying its certificate. A container health check needs this, because it cannot
    /// see whether the server's flags enabled TLS, and the certificate file may have been renewed
    /// since the server loaded it.
    async fn fetch(&self) -> anyhow::Result<kvstore_client::Health> {
        let error = match self.server.client()?.health().await {
            Ok(health) => return Ok(health),
            Err(error) => error,
        };

        // A TLS port responds to a plain HTTP request with status 400.
        let may_require_tls = error.status() == Some(400);
        let is_tls_error = may_require_tls || matches!(error, ClientError::Untrusted { .. });
        if is_tls_error && let Some(local_client) = self.server.unverified_local_client() {
            // If the retry fails too, report the error of the request that the user asked for.
            return local_client.health().await.map_err(|_| explain(error));
        }
        Err(explain(error))
    }
}

/// Flattens the health document into aligned lines, each with a dotted path and a value.
fn format_lines(document: &Value) -> String {
    let mut lines = Vec::new();
    flatten_into(document, "", &mut lines);

    let width = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    lines
        .iter()
        .map(|(name, value)| format!("{name:width$}  {value}"))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Appends the dotted path and the text of each scalar in `value`, which is located at `path`.
fn flatten_into(value: &Value, path: &str, lines: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) => {
            for (field, child) in fields {
                flatten_into(child, &child_path(path, &escape(field.as_bytes())), lines);
            }
        }
        Value::Array(elements) => {
            for (index, child) in elements.iter().enumerate() {
                flatten_into(child, &child_path(path, &index.to_string()), lines);
            }
        }
        Value::String(text) => lines.push((path.to_owned(), escape(text.as_bytes()))),
        other => lines.push((path.to_owned(), other.to_string())),
    }
}

fn child_path(parent: &str, child: &str) -> String {
    if parent.is_empty() { child.to_owned() } else { format!("{parent}.{child}") }
}
