//! `kvstore check`: reads all that a data directory, a backup or an archive holds, and says what is damaged. It changes nothing.

mod drill;
mod report;

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Instant,
};

use clap::Args;
use indicatif::HumanBytes;
use kvstore_archive::{CheckedArchive, is_archive};
use kvstore_embedded::{CHECK_MEMORY_MB, check_database, check_embedded};
use kvstore_objects::Place;
use kvstore_storage::{BackupDir, CheckObserver, CheckProgress, Checked, Finding, OpenError};
use kvstore_transfer::{Amount, Items, Total};

use self::report::{Observer, verdict};
use super::{restore::place_of, wrong_directory};
use crate::{
    client_args::server::block_on_many,
    error::Fatal,
    exit::Exit,
    serve::archive,
    terminal::{
        output::{self, OutputArgs},
        progress::{Progress, Shown},
    },
};

const HELP: &str = "Exit codes: 0 no corruption was found; 2 invalid usage; 3 the directory is in use, does not belong to kvstore, or \
was written by a newer version; 4 the data is corrupt; 7 the object storage is unreachable.\n\
Each finding is printed on stdout as one line with its location, its key (with control characters escaped) and the problem.\n\
With `-o json`, each line is {\"finding\": {...}} or {\"note\": ...}, and the last line summarizes the data read and the number of \
findings.";

/// Check a data directory, a backup or an archive for corruption
///
/// The check reads all data and changes nothing. Stop the server before you check its data directory. An archive can be checked while it is
/// in use.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct Check {
    /// Backup, data directory or archive location (`s3://BUCKET/PATH` or a directory)
    dir: Option<PathBuf>,

    /// Data directory to check if no other location is specified
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR", required_unless_present = "dir")]
    data_dir: Option<PathBuf>,

    /// Test an archive by restoring it into a temporary directory
    ///
    /// The command opens and checks the restored store, and reports the age of its last write.
    #[arg(long)]
    restore: bool,

    /// Directory with enough space for the temporary data of `--restore` [default: `$TMPDIR` or `/tmp`]
    #[arg(long, value_name = "DIR", requires = "restore")]
    temp_dir: Option<PathBuf>,

    /// How to report progress on stderr
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    progress: Shown,

    #[command(flatten)]
    answer: OutputArgs,
}

impl Check {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        let started = Instant::now();
        let dir = self.dir.or(self.data_dir).unwrap_or_default();
        let place = place_of(&dir)?;
        let is_archive = place.directory().is_none_or(is_archive);
        let items = if is_archive { Items::Nothing } else { Items::Records };
        let progress = Progress::start(self.progress, items, Total::Items(0), Amount::default());
        let mut observer = Observer {
            progress,
            is_json: self.answer.is_json(),
            findings: 0,
            reached: Amount::default(),
            failed: None,
        };
        if self.restore {
            if let Some(dir) = place.directory().filter(|_| !is_archive) {
                return Err(wrong_directory::refusal(dir, "archive").into());
            }
            return block_on_many(drill::run(&place, self.temp_dir.as_deref(), observer, started));
        }
        if is_archive {
            return block_on_many(check_archive(&place, observer, started));
        }
        let checked = if BackupDir::is_one(&dir) {
            backup(&dir, &mut observer)
        } else {
            let refusal = |error| match error {
                OpenError::NotOurs(_) | OpenError::Unusable { .. }
                    if !dir.join("IDENTITY").exists() =>
                {
                    wrong_directory::refusal(&dir, "data directory, backup or archive")
                }
                error => Fatal::from(error),
            };
            Ok(check_embedded(&dir, kvstore_cluster::check_log, &mut observer).map_err(refusal)?)
        };
        observer.progress.end(observer.reached);
        if let Some(error) = observer.failed {
            return Err(error.into());
        }
        let Checked { items, bytes, position, .. } = checked?;
        if observer.is_json {
            let (directory, sound) = (dir.display().to_string(), observer.findings == 0);
            output::print_line(&serde_json::json!({
                "sound": sound, "directory": directory, "findings": observer.findings, "records": items, "bytes": bytes,
                "seconds": started.elapsed().as_secs_f64(), "revision": position.map(|position| position.revision.0),
            }))?;
            return Ok(if sound { Exit::Ok } else { Exit::Damaged });
        }
        let read = format!(
            "{items} records, {}, in {:.1} s",
            HumanBytes(bytes),
            started.elapsed().as_secs_f64()
        );
        let upto = position
            .map_or(String::new(), |position| format!(", up to revision {}", position.revision));
        verdict(&dir.display(), observer.findings, &format!("{read}{upto}"))?;
        Ok(if observer.findings == 0 { Exit::Ok } else { Exit::Damaged })
    }
}

/// An archive: all its objects, and what can be restored from them.
async fn check_archive(
    place: &Place,
    mut observer: Observer,
    started: Instant,
) -> anyhow::Result<Exit> {
    let checked = kvstore_archive::check(&archive::to_read(place)?, &mut observer).await;
    observer.progress.end(observer.reached);
    if let Some(error) = observer.failed {
        return Err(error.into());
    }
    let CheckedArchive { read: CheckProgress { items, bytes, .. }, spans } =
        checked.map_err(Fatal::from)?;
    let (findings, seconds) = (observer.findings, started.elapsed().as_secs_f64());
    if observer.is_json {
        output::print_line(&serde_json::json!({
            "sound": findings == 0, "place": place.to_string(), "findings": findings, "objects": items, "bytes": bytes, "seconds": seconds,
            "restorable": spans.iter().map(archive::span_json).collect::<Vec<_>>(),
        }))?;
    } else {
        spans.iter().try_for_each(|span| writeln!(io::stdout(), "restorable: {span}"))?;
        verdict(
            place,
            findings,
            &format!("{items} objects, {}, in {seconds:.1} s", HumanBytes(bytes)),
        )?;
    }
    Ok(if findings == 0 { Exit::Ok } else { Exit::Damaged })
}

/// A backup: first the checksums of its files, then what the files hold.
fn backup(dir: &Path, observer: &mut Observer) -> anyhow::Result<Checked> {
    let backup = match BackupDir::open_lists(dir) {
        Ok(backup) => backup,
        Err(error) => {
            let fatal = Fatal::from(error);
            if fatal.exit() != Exit::Damaged {
                return Err(fatal.into());
            }
            observer.finding(Finding {
                place: "the backup".into(),
                key: None,
                what: fatal.to_string(),
            });
            return Ok(Checked::default());
        }
    };
    observer.progress.begin(Items::Nothing, Total::Bytes(backup.manifest().bytes()));
    let faults = backup.verify(&mut |bytes| {
        observer.reached.bytes += bytes;
        observer.progress.at(observer.reached);
    });
    observer.progress.begin(Items::Records, Total::Items(0));
    observer.reached = Amount::default();
    for fault in faults {
        observer.finding(Finding {
            place: "the backup".into(),
            key: None,
            what: fault.to_string(),
        });
    }
    Ok(check_database(&backup.files(), CHECK_MEMORY_MB, observer))
}
