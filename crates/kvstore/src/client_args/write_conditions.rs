//! The `--if-absent`, `--if-match` and `--idempotency-key` options, shared by the subcommands that
//! write a single key.

use clap::Args;
use kvstore_types::{Condition, IdempotencyKey, Revision};

use super::server::parse_idempotency_key;

/// Preconditions for `put`.
#[derive(Debug, Args)]
pub(crate) struct PutConditionArgs {
    #[command(flatten)]
    conditions: WriteConditionArgs,

    /// Write only if the key does not exist
    #[arg(long, conflicts_with = "if_match")]
    if_absent: bool,
}

/// Options shared by `put` and `delete` that make a write conditional or safe to retry.
#[derive(Debug, Args)]
pub(crate) struct WriteConditionArgs {
    /// Require the key to have this revision; `*` only requires that the key exists
    #[arg(long, value_name = "REVISION", value_parser = parse_match)]
    if_match: Option<Condition>,

    /// Idempotency key that makes it safe to repeat the command
    ///
    /// The server applies the same write with the same idempotency key only once.
    #[arg(long, value_name = "KEY", value_parser = parse_idempotency_key)]
    idempotency_key: Option<IdempotencyKey>,
}

impl PutConditionArgs {
    pub(crate) fn condition(&self) -> Option<Condition> {
        if self.if_absent { Some(Condition::Absent) } else { self.conditions.condition() }
    }

    pub(crate) fn idempotency_key(&self) -> Option<IdempotencyKey> {
        self.conditions.idempotency_key()
    }
}

impl WriteConditionArgs {
    pub(crate) const fn condition(&self) -> Option<Condition> {
        self.if_match
    }

    pub(crate) fn idempotency_key(&self) -> Option<IdempotencyKey> {
        self.idempotency_key.clone()
    }
}

fn parse_match(text: &str) -> Result<Condition, String> {
    if text == "*" {
        return Ok(Condition::Present);
    }

    let number = text
        .trim_matches('"')
        .parse()
        .map_err(|_| "expected * or an integer revision, as shown by `kvstore get -o json`")?;
    Ok(Condition::Revision(Revision(number)))
}
