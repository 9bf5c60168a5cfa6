//! `kvstore archive status`: lists the histories (timelines of writes) of an archive and their
//! restorable ranges.

use std::io::{self, Write as _};

use clap::Args;
use kvstore_archive::{HistoryOverview, RestorableRange, format_time, overview};
use kvstore_objects::ArchiveLocation;
use serde_json::{Value, json};

use crate::{
    error::FatalError,
    exit::Exit,
    serve::archive,
    terminal::{
        escapes::escape_for_terminal,
        output::{self, OutputArgs, counted},
        streams,
    },
};

/// List the histories (timelines) of an archive and their restorable time ranges
///
/// This command reads only listings and manifests, and does not need a running server. To detect
/// corrupt objects, use `kvstore check`.
#[derive(Debug, Args)]
pub(super) struct ArchiveStatusCommand {
    /// Archive location: `s3://BUCKET/PATH` or a directory
    #[arg(env = "KVSTORE_ARCHIVE")]
    location: ArchiveLocation,

    #[command(flatten)]
    output: OutputArgs,
}

impl ArchiveStatusCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let archive = archive::open_for_reading(&self.location)?;
        let histories = overview(&archive).await.map_err(FatalError::from)?;

        if self.output.is_json() {
            output::print_json_line(&json!({
                "location": self.location.to_string(),
                "histories": histories.iter().map(to_json).collect::<Vec<_>>(),
            }))?;
        } else {
            print_histories(&histories)?;
        }

        // The histories are sorted from newest to oldest.
        let is_restorable = histories.first().is_some_and(|newest| newest.is_end_restorable);
        Ok(if is_restorable { Exit::Ok } else { Exit::Corrupt })
    }
}

fn print_histories(histories: &[HistoryOverview]) -> io::Result<()> {
    for history in histories {
        print_history(history)?;
    }

    if !histories.iter().any(|history| history.is_default) {
        writeln!(
            streams::stdout(),
            "More than one history may be the latest, so a restore requires --history."
        )?;
    }
    Ok(())
}

fn print_history(history: &HistoryOverview) -> io::Result<()> {
    let mut out = streams::stdout();
    let default_note = if history.is_default { " (restored by default)" } else { "" };
    writeln!(out, "history {}{default_note}", history.id)?;

    let snapshots = counted(history.snapshots as u64, "snapshot", "snapshots");
    writeln!(
        out,
        "  store {}, {snapshots}, last upload at {}",
        history.store,
        format_time(history.last_upload)
    )?;

    for RestorableRange { from, to, .. } in &history.restorable {
        let start = format_time(from.stamp);
        let end = format_time(to.stamp);
        writeln!(
            out,
            "  restorable from {start} (revision {}) to {end} (revision {})",
            from.revision, to.revision
        )?;
    }

    if let Some(loss) = &history.loss {
        writeln!(out, "  problem: {}", escape_for_terminal(loss))?;
    }
    if !history.is_end_restorable {
        writeln!(
            out,
            "  problem: the latest state cannot be restored. If the server is running, run \
             `kvstore archive snapshot`"
        )?;
    }
    Ok(())
}

fn to_json(history: &HistoryOverview) -> Value {
    let restorable: Vec<_> =
        history.restorable.iter().map(archive::restorable_range_json).collect();
    json!({
        "history": history.id.to_string(),
        "store": history.store,
        "default": history.is_default,
        "snapshots": history.snapshots,
        "last_upload": format_time(history.last_upload),
        "restorable": restorable,
        "latest_restorable": history.is_end_restorable,
        "problem": history.loss,
    })
}
