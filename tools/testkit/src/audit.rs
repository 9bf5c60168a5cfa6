//! Checks that a store passes kvstore's own checks. Fault tests end with this audit, because a fault
//! can leave a state that serves correct data but that a check, a backup or an import rejects.

use std::{ffi::OsStr, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};

use crate::{
    launch::{LaunchConfig, start_server},
    process::ChildProcess,
    wait::{WAIT_TIMEOUT, wait_until},
};

/// Long enough to import the data of the soak test on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// The settings that a client needs in order to connect.
const CLIENT_VARIABLES: [&str; 2] = ["KVSTORE_TOKEN", "KVSTORE_CA_FILE"];

/// How a new server has responded to an export with metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum ImportOutcome {
    /// It has stored all entries.
    Stored,
    /// It has refused an `updated_at` in the future, which is correct if the store clock is ahead.
    RefusedAsFuture,
}

/// Updates every key of a stopped deployment, restarts it, checks each data directory, verifies a
/// backup, takes an archive snapshot, and imports an export with metadata into a new server. It
/// works on copies of the data directories, because their disks may be full. On PostgreSQL, there is
/// no data directory or backup to check.
///
/// # Errors
/// Returns an error with the output of the first command that fails.
pub fn audit_store(nodes: &[LaunchConfig]) -> Result<ImportOutcome> {
    let dir = tempfile::Builder::new().prefix("kvstore-audit-").tempdir()?;
    let first = nodes.first().context("no nodes")?;
    let audit = StoreAudit { first, dir: dir.path() };
    let is_embedded = !first.environment.contains_key("KVSTORE_DATABASE_URL");
    let mut copies = nodes.to_vec();
    for (number, copy) in copies.iter_mut().enumerate() {
        copy.wrapper.clear();
        if is_embedded {
            let mut command = Command::new("cp");
            command.arg("-a").arg(&copy.data_dir);
            copy.data_dir = dir.path().join(format!("node-{number}"));
            command.arg(&copy.data_dir);
            run(command)?;
        }
    }

    let servers = audit.start(&copies)?;
    let url = &servers.first().context("no nodes")?.1;
    // A database may be sharded, and then has no snapshot.
    let export: &[&str] = if is_embedded { &["export"] } else { &["export", "--allow-changes"] };
    audit.run(url, &[export, &["keys.ndjson"]].concat())?;
    audit.run(url, &["import", "keys.ndjson"])?;
    for (mut process, _) in servers {
        process.signal(crate::supervisor::Signal::TERM)?;
        ensure!(process.blocking_wait()?.success(), "a node failed to stop: {}", process.log()?);
    }
    for copy in copies.iter().filter(|_| is_embedded) {
        run(audit.command(&[OsStr::new("check"), copy.data_dir.as_os_str()]))?;
    }

    let servers = audit.start(&copies)?;
    let url = &servers.first().context("no nodes")?.1;
    if is_embedded {
        audit.run(url, &["backup", "backup", "--rate-mb", "0"])?;
        run(audit.command(&["check", "backup"]))?;
    }
    if first.environment.contains_key("KVSTORE_ARCHIVE") {
        // Only the leader archives.
        let mut urls = servers.iter().map(|(_, url)| url).cycle();
        retry(|| audit.run(urls.next().context("no nodes")?, &["archive", "snapshot"]))?;
    }
    audit.run(url, &[export, &["--with-metadata", "metadata.ndjson"]].concat())?;
    drop(servers);

    let new_server = LaunchConfig::new(&first.binary, dir.path(), "new")?;
    let (_process, url) = start_server(new_server.serve_command(), None)?;
    match run(audit.command(&["import", "--with-metadata", "metadata.ndjson", "--url", &url])) {
        Err(error) if error.to_string().contains("ahead of this server") => {
            Ok(ImportOutcome::RefusedAsFuture)
        }
        result => result.map(|()| ImportOutcome::Stored),
    }
}

struct StoreAudit<'a> {
    first: &'a LaunchConfig,
    /// The working directory of all commands.
    dir: &'a Path,
}

impl StoreAudit<'_> {
    /// Starts the nodes, and returns them with their URLs once each has accepted a write.
    fn start(&self, nodes: &[LaunchConfig]) -> Result<Vec<(ChildProcess, String)>> {
        let servers = nodes.iter().map(|node| start_server(node.serve_command(), Some(&node.log)));
        let servers = servers.collect::<Result<Vec<_>>>()?;
        for (_, url) in &servers {
            retry(|| self.run(url, &["put", "audited", "yes"]))?;
        }
        Ok(servers)
    }

    fn command(&self, arguments: &[impl AsRef<OsStr>]) -> Command {
        let mut command = self.first.command().into_std();
        command.args(arguments).current_dir(self.dir);
        command
    }

    /// Runs a client command against an audited node.
    fn run(&self, url: &str, arguments: &[&str]) -> Result<()> {
        let mut command = self.command(arguments);
        let variables = self.first.environment.iter();
        command.envs(variables.filter(|(name, _)| CLIENT_VARIABLES.contains(name)));
        command.env("KVSTORE_URL", url);
        run(command)
    }
}

fn run(command: Command) -> Result<()> {
    let arguments = Vec::from_iter(command.get_args().map(OsStr::to_string_lossy)).join(" ");
    let mut process = ChildProcess::start("the command", command, None)?;
    let what = format!("`{arguments}` to exit");
    wait_until(&what, COMMAND_TIMEOUT, || Ok(process.check_running().is_err()))?;
    let status = process.blocking_wait()?;
    ensure!(status.success(), "`{arguments}` failed with {status}: {}", process.log()?.trim());
    Ok(())
}

/// Repeats an attempt until it succeeds, and otherwise returns its last error.
fn retry(mut attempt: impl FnMut() -> Result<()>) -> Result<()> {
    let mut result = Err(anyhow!("no attempt was made"));
    wait_until("a command to succeed", WAIT_TIMEOUT, || {
        result = attempt();
        Ok(result.is_ok())
    })
    .or(result)
}
