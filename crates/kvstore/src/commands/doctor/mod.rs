//! `kvstore doctor`: checks that this machine meets the server's requirements and suggests a fix
//! for each problem. It accepts the same settings as `serve` and leaves no changes behind. Each
//! check has its own module.

mod access;
mod archive;
mod budget;
mod clock;
mod data_dir;
mod database;
mod diagnosis;
mod disk;
mod files;
mod port;
mod proc;
mod redis;
mod redis_port;
mod tls;

use std::io::Write;

use clap::Args;
use kvstore_text::{counted, escape};
use serde_json::json;

use self::diagnosis::{Diagnosis, DiagnosisLevel};
use crate::{
    exit::Exit,
    settings::{self, ServerSettings, SettingsArgs, StorageBackend},
    terminal::{output, streams},
};

const HELP: &str = "Exit codes: 0 no problems were found, although there may be warnings; 1 at \
    least one problem was found; 2 invalid usage.";

/// The width of the level and the name of the check. Advice is indented by this width.
const HEADING_COLUMNS: usize = 8 + 1 + 10;

/// Check this machine and the server settings for problems
///
/// Use the same settings as for `kvstore serve`. The checks change no data and do not disturb a
/// running server. They cover the disk, sync time, TLS files, archive, open-file limit, memory and
/// clock. On PostgreSQL, they cover the database and the optional Redis cache.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(super) struct DoctorCommand {
    /// Output format [default: plain]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<DoctorFormat>,

    #[command(flatten)]
    settings_args: SettingsArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum DoctorFormat {
    /// One line per check, followed by advice if there is a problem
    Plain,
    /// One JSON document
    Json,
}

impl DoctorCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let diagnoses = match self.settings_args.resolve() {
            Ok(settings) => run_checks(&settings).await,
            Err(error) => {
                vec![Diagnosis::problem(
                    "settings",
                    format!("{error:#}"),
                    "correct the settings; `kvstore config` shows the source of each one",
                )]
            }
        };

        let problems = count_level(&diagnoses, DiagnosisLevel::Problem);
        let warnings = count_level(&diagnoses, DiagnosisLevel::Warning);
        if self.output == Some(DoctorFormat::Json) {
            output::print_document(
                &json!({ "problems": problems, "warnings": warnings, "checks": diagnoses }),
            )?;
        } else {
            output::print(diagnoses.iter().map(format_diagnosis).collect::<String>().as_bytes())?;
            let problems = counted(problems as u64, "problem", "problems");
            let warnings = counted(warnings as u64, "warning", "warnings");
            writeln!(streams::stdout(), "{problems}, {warnings}")?;
        }

        Ok(if problems == 0 { Exit::Ok } else { Exit::NotFoundOrUnhealthy })
    }
}

fn count_level(diagnoses: &[Diagnosis], level: DiagnosisLevel) -> usize {
    diagnoses.iter().filter(|diagnosis| diagnosis.level == level).count()
}

async fn run_checks(settings: &ServerSettings) -> Vec<Diagnosis> {
    let mut diagnoses = diagnose_settings(settings, &settings::find_unknown_variables());

    let port = port::diagnose(settings).await;
    let is_serving = port.server_health.is_some();
    diagnoses.push(port.diagnosis);
    diagnoses.extend(redis_port::diagnose(settings, is_serving));
    diagnoses.push(access::diagnose(settings));
    diagnoses.extend(tls::diagnose(settings));

    match settings.storage {
        StorageBackend::Embedded => {
            diagnoses.push(data_dir::diagnose(&settings.data_dir, is_serving));
            diagnoses.extend(disk::diagnose(settings));
            diagnoses.extend(archive::diagnose(settings).await);
        }
        StorageBackend::Postgres => {
            diagnoses.extend(database::diagnose(settings).await);
            diagnoses.extend(redis::diagnose(settings).await);
        }
    }

    diagnoses.push(files::diagnose(settings.connections_max()));
    diagnoses.extend(budget::diagnose(settings.memory_mb));

    let last_write = match settings.storage {
        StorageBackend::Embedded => kvstore_embedded::last_write(&settings.data_dir),
        StorageBackend::Postgres => None,
    };
    diagnoses.push(clock::diagnose(last_write, port.server_health.as_ref()));
    diagnoses
}

fn diagnose_settings(settings: &ServerSettings, unknown_variables: &[String]) -> Vec<Diagnosis> {
    let mut diagnoses = Vec::new();
    if !unknown_variables.is_empty() {
        let detail =
            format!("these unknown variables are ignored: {}", unknown_variables.join(", "));
        let advice = "check the spelling; `kvstore serve --help` lists the settings";
        diagnoses.push(Diagnosis::warning("settings", detail, advice));
    }

    for warning in settings.warnings() {
        // The text after the last semicolon of a warning is its advice.
        let (detail, advice) = warning.rsplit_once("; ").unwrap_or((&warning, "correct it"));
        diagnoses.push(Diagnosis::warning("settings", detail, advice));
    }

    if diagnoses.is_empty() {
        diagnoses.push(Diagnosis::ok("settings", "they can be used"));
    }
    diagnoses
}

fn format_diagnosis(diagnosis: &Diagnosis) -> String {
    let level = match diagnosis.level {
        DiagnosisLevel::Ok => "ok",
        DiagnosisLevel::Warning => "WARNING",
        DiagnosisLevel::Problem => "PROBLEM",
    };

    let detail = escape(diagnosis.detail.as_bytes());
    let heading = format!("{level:8} {:10}", diagnosis.check);
    let mut lines = format!("{heading} {detail}\n");
    if let Some(advice) = &diagnosis.advice {
        let advice = escape(advice.as_bytes());
        lines.push_str(&format!("{:HEADING_COLUMNS$} -> {advice}\n", ""));
    }
    lines
}
