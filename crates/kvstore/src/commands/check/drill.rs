//! `kvstore check --restore`: runs a restore drill, which proves that an archive can be restored by
//! restoring it into a temporary directory.

use std::{io::Write as _, path::Path, time::Instant};

use indicatif::HumanBytes;
use kvstore_archive::{HistoryId, RestoreRequest, format_time};
use kvstore_embedded::{TokenPolicy, check_embedded};
use kvstore_objects::ArchiveLocation;
use kvstore_storage::{
    CheckFinding, CheckObserver as _, CheckSummary, Clock as _, Position, SystemClock,
};
use serde_json::json;

use super::report::{FindingPrinter, exit_for, print_summary};
use crate::{
    commands::{archive_download::ArchiveDownload, temporary_dir::TemporaryDir},
    error::FatalError,
    exit::Exit,
    terminal::{output, streams},
};

pub(super) async fn run(
    location: &ArchiveLocation,
    temp_dir: Option<&Path>,
    mut observer: FindingPrinter,
    started: Instant,
) -> anyhow::Result<Exit> {
    let temporary = TemporaryDir::create("kvstore-drill-", temp_dir)?;
    let download = ArchiveDownload {
        location,
        request: RestoreRequest::default(),
        omitted_deletions: &[],
        data_dir: temporary.path(),
    };
    let restored = download.run(&mut observer.progress).await.map_err(FatalError::from)?;
    let finished = restored.sink.finish(&restored.point, TokenPolicy::Drop);
    let position = finished.map_err(FatalError::from)?.position;

    // The restore worked around these errors, but they are still corruption in the archive.
    for description in restored.avoided_errors {
        observer.finding(CheckFinding { location: "the archive".into(), key: None, description });
    }
    for missing in restored.missing {
        observer.note(format!("the restored store does not contain {missing}"));
    }

    observer.begin_record_phase();
    let checked = check_embedded(temporary.path(), kvstore_cluster::check_log, &mut observer);
    observer.finish()?;
    let summary = checked.map_err(FatalError::from)?;

    print_result(location, restored.history, position, &summary, &observer, started)?;
    Ok(exit_for(observer.findings))
}

fn print_result(
    location: &ArchiveLocation,
    history: HistoryId,
    position: Position,
    summary: &CheckSummary,
    observer: &FindingPrinter,
    started: Instant,
) -> anyhow::Result<()> {
    let CheckSummary { items, bytes, .. } = *summary;
    let findings = observer.findings;
    let seconds = started.elapsed().as_secs_f64();

    let revision = position.revision;
    let last_write = format_time(position.stamp);
    let now = SystemClock::default().wall();
    // The server's clock may have been ahead of this machine's, so the difference can be negative.
    let age = now.whole_seconds().saturating_sub(position.stamp.whole_seconds()).max(0);

    if observer.is_json {
        output::print_json_line(&json!({
            "sound": findings == 0,
            "place": location.to_string(),
            "findings": findings,
            "records": items,
            "bytes": bytes,
            "seconds": seconds,
            "history": history.to_string(),
            "revision": revision.0,
            "last_write": last_write,
            "last_write_age_seconds": age,
        }))?;
    } else {
        writeln!(
            streams::stdout(),
            "restored and opened revision {revision}; the last write was at {last_write}, {age} \
             seconds ago"
        )?;
        print_summary(
            location,
            findings,
            &format!("{items} records, {}, in {seconds:.1} s", HumanBytes(bytes)),
        )?;
    }
    Ok(())
}
