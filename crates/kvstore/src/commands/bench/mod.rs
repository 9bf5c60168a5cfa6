//! `kvstore bench`: runs the YCSB core workloads against a running server, using only the client
//! API. It loads a data set, measures a workload, deletes the data set and prints a report. The
//! benchmark only writes and deletes its own records under the prefix.

mod backlog;
mod distribution;
mod kind_report;
mod load;
mod operation;
mod pacer;
mod prefix;
mod records;
mod report;
mod retry;
mod run;
mod session;
mod signals;
mod stats;
mod workload;
mod zipfian;

use std::{io::Write, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use clap::Args;
use kvstore_client::{Client, Retries};
use kvstore_types::limits::VALUE_BYTES_MAX_DEFAULT;

use self::{
    distribution::{KeyChooser, RecordDistribution},
    pacer::RunLimit,
    prefix::{PrefixContents, check_loaded, inspect_prefix},
    records::BenchRecords,
    report::{LoadReport, Pacing, ReportHeader, WorkloadReport},
    run::BenchPlan,
    session::BenchSession,
    signals::BenchSignals,
    stats::BenchOutcome,
    workload::Workload,
};
use crate::{
    client_args::server::{ServerArgs, check_connection},
    exit::Exit,
    terminal::{
        escapes::escape_for_terminal,
        output::{self, OutputArgs},
        streams,
    },
};

/// The maximum length of the prefix in characters, which leaves space for the generated part of the
/// key.
const PREFIX_CHARS_MAX: usize = 200;

/// Benchmark a server with the YCSB workloads
///
/// The benchmark loads records under a prefix, runs the workload, and deletes the records, even
/// after Ctrl-C. It does not touch other keys, but its load slows down other clients.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 success; 2 invalid usage, or no operation succeeded; 7 the server \
        is unreachable; 130 interrupted by a signal."
)]
pub(super) struct BenchCommand {
    /// YCSB workload to run
    #[arg(
        long,
        short,
        value_name = "LETTER",
        default_value = "a",
        ignore_case = true,
        help_heading = "Workload options"
    )]
    workload: Workload,

    /// Number of records
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000_000))]
    #[arg(help_heading = "Records options")]
    records: u64,

    /// Stop after this many operations
    #[arg(long, value_name = "N", conflicts_with = "seconds", value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(help_heading = "Workload options")]
    operations: Option<u64>,

    /// Stop after this many seconds
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    #[arg(help_heading = "Workload options")]
    seconds: u64,

    /// Number of connections, each with one request in flight
    #[arg(long, short, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    #[arg(help_heading = "Workload options")]
    connections: u16,

    /// Size of each value in bytes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=VALUE_BYTES_MAX_DEFAULT as i64))]
    #[arg(help_heading = "Records options")]
    value_bytes: u32,

    /// Distribution of accesses across the records
    #[arg(long, value_name = "NAME", default_value = "zipfian", help_heading = "Workload options")]
    distribution: RecordDistribution,

    /// Fixed rate in operations per second (open loop)
    ///
    /// Without this option, each connection sends its next request as soon as it receives a
    /// response.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Workload options")]
    rate: Option<u32>,

    /// Key prefix for the records
    #[arg(long, value_name = "PREFIX", default_value = "bench/", value_parser = parse_prefix, help_heading = "Records options")]
    prefix: String,

    /// Reuse the records that an earlier `--keep` run left behind, and do not delete them
    #[arg(long, conflicts_with = "replace", help_heading = "Records options")]
    no_load: bool,

    /// Overwrite the records from an earlier run
    #[arg(long, help_heading = "Records options")]
    replace: bool,

    /// Keep the records after the run
    #[arg(long, help_heading = "Records options")]
    keep: bool,

    /// Random seed that determines the sequence of operations
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Workload options")]
    seed: u64,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

struct Measurement {
    /// The results of the load phase, unless it was skipped.
    load: Option<LoadReport>,
    outcome: BenchOutcome,
}

impl BenchCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let mut session = self.start_session().await?;
        let measured = self.measure(&mut session).await;
        let cleanup = self.clean_up(&mut session).await;

        // If both steps failed, return the error of the measurement and only print the other error.
        match measured {
            Ok(measured) => {
                let exit = self.print_report(&session, measured)?;
                cleanup?;
                Ok(exit)
            }
            Err(error) => {
                if let Err(cleanup_error) = cleanup {
                    let message = format!("{cleanup_error:#}");
                    writeln!(streams::stderr(), "{}", escape_for_terminal(&message))?;
                }
                Err(error)
            }
        }
    }

    /// Checks the server and the prefix, and creates the clients.
    async fn start_session(&self) -> anyhow::Result<BenchSession> {
        let client = self.server.client()?;
        check_connection(&client).await?;

        let records = Arc::new(BenchRecords::new(
            &self.prefix,
            self.records,
            self.value_bytes as usize,
            self.seed,
        ));
        self.check_prefix(&client, &records).await?;

        // Give each connection a separate client, so that each pool has exactly one connection.
        // Disable retries, because a retry would report a failure as high latency.
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.push(self.server.client()?.with_retries(Retries::AtMost(0)));
        }

        let signals = BenchSignals::register()?;
        Ok(BenchSession { signals, client, clients, records })
    }

    /// Checks that the benchmark will not overwrite any of the user's data.
    async fn check_prefix(&self, client: &Client, records: &BenchRecords) -> anyhow::Result<()> {
        if self.no_load {
            return check_loaded(records, client).await;
        }

        match inspect_prefix(records, client).await? {
            PrefixContents::Nothing => Ok(()),
            PrefixContents::Records if self.replace => Ok(()),
            PrefixContents::Records => bail!(
                "an earlier benchmark left records under {:?}; reuse them with --no-load, \
                 overwrite them with --replace (which deletes them at the end), or choose another \
                 --prefix",
                self.prefix
            ),
            PrefixContents::Foreign(key) => {
                bail!(
                    "the prefix {:?} contains keys that the benchmark did not create, such as \
                     {:?}; choose another --prefix",
                    self.prefix,
                    key.as_str()
                )
            }
        }
    }

    /// Loads the records and runs the workload. Returns `None` if a signal arrived before the
    /// workload started.
    async fn measure(&self, session: &mut BenchSession) -> anyhow::Result<Option<Measurement>> {
        let load = if self.no_load { None } else { Some(session.load().await?) };
        if session.signals.is_interrupted() {
            return Ok(None);
        }

        let limit = match self.operations {
            Some(operations) => RunLimit::Operations(operations),
            None => RunLimit::Time(Duration::from_secs(self.seconds)),
        };
        let plan = BenchPlan {
            workload: self.workload,
            chooser: KeyChooser::new(self.distribution, self.records),
            records: Arc::clone(&session.records),
            limit,
            rate: self.rate.map(f64::from),
            seed: self.seed,
        };

        let outcome = session.run(&plan).await?;
        Ok(Some(Measurement { load, outcome }))
    }

    /// Deletes the records, unless the options ask to keep them.
    async fn clean_up(&self, session: &mut BenchSession) -> anyhow::Result<()> {
        if self.keep || self.no_load {
            return Ok(());
        }

        session.delete().await.with_context(|| {
            format!(
                "benchmark records remain under {:?}; to delete them, run a short benchmark with \
                 --replace",
                self.prefix
            )
        })
    }

    fn print_report(
        &self,
        session: &BenchSession,
        measured: Option<Measurement>,
    ) -> anyhow::Result<Exit> {
        let interrupted = session.signals.is_interrupted();
        let Some(Measurement { load, outcome }) = measured else {
            writeln!(streams::stderr(), "interrupted while loading; nothing was measured")?;
            return Ok(Exit::Interrupted);
        };

        let header = ReportHeader {
            url: session.client.url().to_owned(),
            workload: self.workload,
            distribution: self.distribution,
            records: session.records.loaded(),
            value_bytes: self.value_bytes as usize,
            connections: session.clients.len(),
            seed: self.seed,
            pacing: if self.rate.is_some() { Pacing::Open } else { Pacing::Closed },
            rate: self.rate,
            interrupted,
            load,
        };
        let report = WorkloadReport::new(header, &outcome);

        if self.output_args.is_json() {
            output::print_document(&report)?;
        } else {
            output::print(report.text().as_bytes())?;
        }

        if report.all_failed() {
            return Ok(Exit::Error);
        }
        Ok(if interrupted { Exit::Interrupted } else { Exit::Ok })
    }
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let chars = text.chars().count();
    if chars == 0 {
        return Err(
            "the prefix must not be empty, because it would match every key in the store".into()
        );
    }
    if chars > PREFIX_CHARS_MAX {
        return Err(format!("the prefix has {chars} characters; the limit is {PREFIX_CHARS_MAX}"));
    }
    if text.contains('\0') {
        return Err("the prefix contains U+0000, which is not allowed in keys".into());
    }
    Ok(text.to_owned())
}
