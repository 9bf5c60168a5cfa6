//! `kvstore archive discard`: deletes one history from an archive after a confirmation. A history
//! is one timeline of writes, and an archive can hold several.

use std::io::{self, Write as _};

use clap::Args;
use kvstore_archive::{DiscardPlan, HistoryId, format_time};
use kvstore_objects::ArchiveLocation;
use serde_json::json;

use crate::{
    error::FatalError,
    exit::Exit,
    serve::archive,
    terminal::{
        confirm::confirm,
        output::{self, OutputArgs, counted},
        streams,
    },
};

/// Permanently delete a history (timeline) that you no longer need from an archive
///
/// Writes that exist only in this history are lost, so restore it first if you may need them.
/// Objects that other histories need are kept. If a running server lacks writes from this history,
/// its health response reports `missing_writes`. That warning clears within a minute after you
/// discard the history.
#[derive(Debug, Args)]
pub(super) struct ArchiveDiscardCommand {
    /// Archive location: `s3://BUCKET/PATH` or a directory
    #[arg(env = "KVSTORE_ARCHIVE")]
    location: ArchiveLocation,

    /// History to delete, as shown by `kvstore archive status` or the health response
    #[arg(long, value_name = "ID")]
    history: HistoryId,

    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    output: OutputArgs,
}

impl ArchiveDiscardCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let archive = archive::open_for_reading(&self.location)?;
        let history = self.history;
        let plan = DiscardPlan::plan(&archive, history).await.map_err(FatalError::from)?;

        if plan.is_newest {
            warn_about_newest_history(history)?;
        }
        let is_confirmed = self.yes || confirm_discard(history, &plan)?;
        if !is_confirmed {
            writeln!(streams::stdout(), "nothing was deleted")?;
            return Ok(Exit::Ok);
        }

        let objects = plan.apply(&archive).await.map_err(FatalError::from)?;

        if self.output.is_json() {
            output::print_json_line(
                &json!({"history": history.to_string(), "deleted_objects": objects}),
            )?;
        } else {
            writeln!(
                streams::stdout(),
                "discarded history {history} ({})",
                counted(objects as u64, "object", "objects")
            )?;
        }
        Ok(Exit::Ok)
    }
}

fn warn_about_newest_history(history: HistoryId) -> io::Result<()> {
    writeln!(
        streams::stderr(),
        "warning: history {history} is the most recently written one, so it may belong to the \
         running server. Discard it only if the server's health response reports a missing_writes \
         problem for this history"
    )
}

/// Describes the writes that would be lost, and asks whether to delete the history.
fn confirm_discard(history: HistoryId, plan: &DiscardPlan) -> anyhow::Result<bool> {
    let writes = match plan.revisions {
        Some((first, last)) => format!("is the only one that contains revisions {first} to {last}"),
        None => "contains no writes that the other histories lack".into(),
    };
    let last_upload = format_time(plan.last_upload);
    let summary = format!("history {history} {writes}, and its last upload was at {last_upload}");

    confirm(
        &format!("{summary}. Delete it permanently?"),
        &format!("{summary}; add --yes to delete it permanently"),
    )
}
