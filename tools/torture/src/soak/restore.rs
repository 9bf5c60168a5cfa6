//! Restores the archive after the run, and compares the result with every node. Then audits the
//! nodes.

use std::collections::BTreeSet;
use std::hash::BuildHasher as _;
use std::process::Stdio;

use anyhow::Context as _;
use foldhash::quality::FixedState;
use jiff::Timestamp;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::deployment::SoakDeployment;
use crate::summary::print_line;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ExportedLine {
    key: String,
    expires_at: Option<Timestamp>,
    hash: u64,
}

/// Returns the differences in keys, values, versions, revisions and timestamps.
pub(super) async fn compare(mut deployment: SoakDeployment) -> anyhow::Result<Vec<String>> {
    let mut exports = Vec::new();
    for index in deployment.nodes.all() {
        exports.push(export(&deployment, index).await?);
    }
    deployment.nodes.stop_all()?;

    let spare = deployment.nodes.count();
    let mut launch = deployment.nodes.node(spare).launch.clone();
    launch.environment.retain(|name, _| name.contains("TLS") || name.contains("TOKEN"));
    let mut restore = launch.command();
    restore.arg("restore").arg(&deployment.archive).arg("--data-dir").arg(&launch.data_dir);
    crate::command::run(restore).await?;
    let _server = launch.start().await?;
    let restored = export(&deployment, spare).await?;
    print_line(&format!("checked: {} exported lines of the restored archive", restored.len()));

    crate::audit::audit(&deployment.nodes.launches())?;

    // Entries have continued to expire between the exports.
    let now = Timestamp::now();
    let mut differences = Vec::new();
    for (node, exported) in exports.iter().enumerate() {
        let lines = exported.symmetric_difference(&restored);
        for line in lines.filter(|line| line.expires_at.is_none_or(|expiry| expiry > now)) {
            differences.push(format!("{} differs between node {node} and the archive", line.key));
        }
    }
    Ok(differences)
}

async fn export(
    deployment: &SoakDeployment,
    index: usize,
) -> anyhow::Result<BTreeSet<ExportedLine>> {
    let mut command =
        deployment.command(index, &["export", "--with-metadata", "--progress", "none"]);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let mut exported = BTreeSet::new();
    while let Some(line) = lines.next_line().await? {
        let entry: Value = serde_json::from_str(&line)?;
        let field = |name| entry.get(name).and_then(Value::as_str);
        exported.insert(ExportedLine {
            key: field("key").context("an exported line has no key")?.to_owned(),
            expires_at: field("expires_at").map(str::parse).transpose()?,
            hash: FixedState::default().hash_one(&line),
        });
    }
    anyhow::ensure!(
        child.wait().await?.success() && !exported.is_empty(),
        "cannot export node {index}"
    );
    Ok(exported)
}
