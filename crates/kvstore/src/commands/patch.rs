//! Sends the PATCH request of `incr`, `expire` and `merge`, and explains its errors.

use clap::Args;
use kvstore_client::{ClientError, Entry, PatchOptions};
use kvstore_types::{Edit, Expiry};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{hints::explain_write, server::ServerArgs, write_conditions::WriteConditionArgs},
    error::RequestError,
    terminal::output::OutputArgs,
};

/// The options that all patching subcommands share.
#[derive(Debug, Args)]
pub(super) struct PatchArgs {
    #[command(flatten)]
    pub(super) syntax: KeySyntaxArgs,

    #[command(flatten)]
    conditions: WriteConditionArgs,

    #[command(flatten)]
    pub(super) output_args: OutputArgs,

    #[command(flatten)]
    pub(super) server: ServerArgs,
}

impl PatchArgs {
    /// Patches the entry that the argument `key` names, and returns the new entry.
    pub(super) async fn send(
        &self,
        key: &str,
        edit: &Edit,
        expiry: Expiry,
    ) -> anyhow::Result<Entry> {
        let key = self.syntax.key(key)?;
        let options = PatchOptions {
            condition: self.conditions.condition(),
            idempotency: self.conditions.idempotency_key(),
        };

        match self.server.client()?.patch(&key, edit, expiry, &options).await {
            Ok(response) => Ok(response.entry),
            Err(error) if is_problem(&error, ":key-not-found") => {
                Err(self.syntax.not_found(&key).into())
            }
            Err(error) => Err(explain_patch(error)),
        }
    }
}

/// Like [`explain_write`], for a write that may contain a patch. The usual advice for status 409 is
/// to retry, which does not help if the patch cannot be applied to the current value.
pub(super) fn explain_patch(error: ClientError) -> anyhow::Error {
    if !is_problem(&error, ":patch-does-not-fit") {
        return explain_write(error);
    }

    let message = error.to_string();
    let separator = if message.contains('\n') { "\n" } else { "; " };
    let advice =
        "inspect the value with `kvstore get -o json`, or replace it with `kvstore put --json`";
    RequestError::from_client_error(&error, format!("{message}{separator}{advice}"))
}

fn is_problem(error: &ClientError, kind_suffix: &str) -> bool {
    matches!(error, ClientError::Refused { problem } if problem.kind.ends_with(kind_suffix))
}
