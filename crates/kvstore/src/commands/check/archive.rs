//! Checks the objects of an archive without restoring it, for `kvstore check`.

use std::{io::Write, time::Instant};

use indicatif::HumanBytes;
use kvstore_archive::CheckedArchive;
use kvstore_objects::ArchiveLocation;
use kvstore_storage::CheckProgress;

use super::report::{FindingPrinter, exit_for, print_summary};
use crate::{
    error::FatalError,
    exit::Exit,
    serve::archive,
    terminal::{output, streams},
};

/// Checks all objects in an archive and reports the restorable ranges.
pub(super) async fn check_archive(
    location: &ArchiveLocation,
    mut observer: FindingPrinter,
    started: Instant,
) -> anyhow::Result<Exit> {
    let checked =
        kvstore_archive::check(&archive::open_for_reading(location)?, &mut observer).await;
    observer.finish()?;

    let CheckedArchive { read: CheckProgress { items, bytes, .. }, ranges } =
        checked.map_err(FatalError::from)?;
    let findings = observer.findings;
    let seconds = started.elapsed().as_secs_f64();

    if observer.is_json {
        output::print_json_line(&serde_json::json!({
            "sound": findings == 0,
            "place": location.to_string(),
            "findings": findings,
            "objects": items,
            "bytes": bytes,
            "seconds": seconds,
            "restorable": ranges.iter().map(archive::restorable_range_json).collect::<Vec<_>>(),
        }))?;
    } else {
        for range in &ranges {
            writeln!(streams::stdout(), "restorable: {range}")?;
        }
        print_summary(
            location,
            findings,
            &format!("{items} objects, {}, in {seconds:.1} s", HumanBytes(bytes)),
        )?;
    }
    Ok(exit_for(findings))
}
