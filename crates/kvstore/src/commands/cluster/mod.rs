//! `kvstore cluster`: shows and changes the cluster membership, and creates a cluster from the data
//! of one node.

mod addition;
mod contact;
mod offline;
mod status;

use std::io::{self, Write};

use anyhow::Context;
use clap::{Arg, Args, Subcommand};
use kvstore_client::{Client, MemberHealth};
use kvstore_text::escape;

use self::{
    addition::{add_member, address_of},
    offline::{init, recover},
    status::ClusterStatusCommand,
};
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    runtime::block_on,
    settings::SettingsArgs,
    terminal::streams,
};

/// Show and change cluster membership
#[derive(Debug, Args)]
pub(super) struct ClusterCommand {
    #[command(subcommand)]
    action: ClusterSubcommand,
}

#[derive(Debug, Subcommand)]
enum ClusterSubcommand {
    /// List the cluster nodes and their state
    ///
    /// Each line shows a node's ID, URL, role, lag in log entries, milliseconds since its last
    /// response, and either "ok" or a problem. The command exits with 1 if there is no leader.
    Status(ClusterStatusCommand),
    /// Add an empty node, or change the address of a member
    ///
    /// The command waits until the new node has received the data.
    Add(ClusterAddCommand),
    /// Replace a lost node with an empty one
    Replace(ClusterReplaceCommand),
    /// Remove a node from the cluster
    Remove(MemberArgs),
    /// Transfer leadership to a node
    Lead(MemberArgs),
    /// Convert a standalone node into the first node of a cluster
    ///
    /// Stop the node first.
    #[command(mut_args = hide_irrelevant_setting)]
    Init(Box<SettingsArgs>),
    /// Create a single-node cluster from this node's data after a permanent loss of quorum
    ///
    /// Stop the node first. Writes that reached only the lost nodes are not recovered.
    #[command(mut_args = hide_irrelevant_setting)]
    Recover(Box<SettingsArgs>),
}

/// Hides irrelevant settings from the help. The offline subcommands accept all server settings, so
/// that they can share a configuration file or environment with the server.
fn hide_irrelevant_setting(setting: Arg) -> Arg {
    let is_used = ["config", "data_dir", "listen", "node_url", "cluster_secret"]
        .contains(&setting.get_id().as_str());
    if is_used { setting } else { setting.hide(true) }
}

#[derive(Debug, Args)]
struct ClusterAddCommand {
    /// URL at which the other nodes can reach the node
    #[arg(value_name = "NODE_URL")]
    node: String,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Args)]
struct ClusterReplaceCommand {
    /// ID or URL of the lost node
    lost: String,
    /// URL at which the other nodes can reach the new node
    #[arg(value_name = "NODE_URL")]
    node: String,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Args)]
struct MemberArgs {
    /// ID or URL of the node
    id: String,
    #[command(flatten)]
    server: ServerArgs,
}

impl ClusterCommand {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        match self.action {
            ClusterSubcommand::Status(command) => block_on(command.run()),
            ClusterSubcommand::Add(command) => block_on(command.run()),
            ClusterSubcommand::Replace(command) => block_on(command.run()),
            ClusterSubcommand::Lead(args) => block_on(transfer_leadership(args)),
            ClusterSubcommand::Remove(args) => block_on(remove_member(args)),
            ClusterSubcommand::Init(args) => init(*args),
            ClusterSubcommand::Recover(args) => recover(*args),
        }
    }
}

impl ClusterAddCommand {
    async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let replaced_id = None;
        add_member(&client, &self.node, replaced_id).await.map_err(explain)?;
        warn_about_unreachable_members(&client).await?;
        print_result(&format!("{} is a part of the cluster", self.node))
    }
}

impl ClusterReplaceCommand {
    async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let lost_id = resolve_member_id(&client, &self.lost).await?;
        add_member(&client, &self.node, Some(&lost_id)).await.map_err(explain)?;
        print_result(&format!("{} has taken the place of {}", self.node, self.lost))
    }
}

async fn transfer_leadership(args: MemberArgs) -> anyhow::Result<Exit> {
    let client = args.server.client()?;
    let member_id = resolve_member_id(&client, &args.id).await?;
    client.transfer_leadership(&member_id).await.map_err(explain)?;
    print_result(&format!("{} leads the cluster", args.id))
}

async fn remove_member(args: MemberArgs) -> anyhow::Result<Exit> {
    let client = args.server.client()?;
    let member_id = resolve_member_id(&client, &args.id).await?;
    client.remove_member(&member_id).await.map_err(explain)?;
    print_result(&format!("{} is not a part of the cluster any more", args.id))
}

fn print_result(message: &str) -> anyhow::Result<Exit> {
    writeln!(streams::stdout(), "{}", escape(message.as_bytes()))?;
    Ok(Exit::Ok)
}

/// Resolves a member's URL to its ID. Any other argument is returned unchanged for the server to
/// validate.
async fn resolve_member_id(client: &Client, name: &str) -> anyhow::Result<String> {
    let is_url = name.contains(':');
    if !is_url {
        return Ok(name.to_owned());
    }

    let members = client.members().await.map_err(explain)?;
    let member = members.into_iter().find(|member| address_of(&member.url) == address_of(name));
    let member = member.with_context(|| {
        format!("no member has the URL {name}; run `kvstore cluster status` to list the members")
    })?;
    Ok(member.id)
}

/// Warns about unreachable members, because a lost voter increases the quorum size without
/// contributing to it.
async fn warn_about_unreachable_members(client: &Client) -> io::Result<()> {
    // The membership change has already succeeded, so a failed request only skips the warnings.
    let members = client.cluster_health().await.map(|cluster| cluster.members).unwrap_or_default();
    let unreachable = members.into_iter().filter(has_stopped_responding);

    for MemberHealth { member, .. } in unreachable {
        let effect = if member.role == "learner" {
            "is only a learner, so it does not affect the quorum"
        } else {
            "still counts toward the quorum"
        };
        let advice = format!(
            "{} is not responding and {effect}; if it is permanently lost, run: kvstore cluster \
             remove {}",
            member.url, member.id
        );
        writeln!(streams::stderr(), "{}", escape(advice.as_bytes()))?;
    }
    Ok(())
}

fn has_stopped_responding(node: &MemberHealth) -> bool {
    let has_ever_responded = node.member.last_contact_ms.is_some();
    has_ever_responded && !node.reachable
}
