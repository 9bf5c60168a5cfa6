//! `kvstore cluster`: shows and changes the cluster membership, and creates a cluster from the data
//! of one node.

use std::{
    io::{self, Write},
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use clap::{Arg, Args, Subcommand};
use kvstore_client::{Client, ClusterHealth, MemberHealth};
use kvstore_embedded::EmbeddedConfig;
use kvstore_text::escape;

use crate::{
    client_args::server::{ServerArgs, block_on, explain},
    error::FatalError,
    exit::Exit,
    serve::banner::local_client_address,
    settings::{ServerSettings, SettingsArgs},
};

/// How long `status --check` waits for every member to respond.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(3);
const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(100);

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
struct ClusterStatusCommand {
    /// Exit with 1 unless it is safe to restart one node
    ///
    /// A restart is safe if every node responds and is healthy, and the cluster can tolerate a
    /// failure.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    server: ServerArgs,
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

impl ClusterStatusCommand {
    async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let cluster = if self.check {
            poll_health_until_members_respond(&client).await?
        } else {
            client.cluster_health().await.map_err(explain)?
        };

        let has_leader = cluster.has_leader != Some(false);
        let has_member_problem =
            cluster.members.iter().any(|node| node_problem(node, has_leader).is_some());
        let is_healthy = !has_member_problem && cluster.problem.is_none();
        let tolerates_failure = cluster.nodes_to_spare != Some(0);
        print_cluster(cluster, has_leader)?;

        if self.check && is_healthy && !tolerates_failure {
            writeln!(
                io::stderr(),
                "the cluster cannot tolerate a node failure; it needs at least three members for \
                 that"
            )?;
        }

        let is_safe_to_restart = has_leader && is_healthy && tolerates_failure;
        let is_ok = if self.check { is_safe_to_restart } else { has_leader };
        Ok(if is_ok { Exit::Ok } else { Exit::NotFoundOrUnhealthy })
    }
}

impl ClusterAddCommand {
    async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let replaced_id = None;
        client.add_member(&self.node, replaced_id).await.map_err(explain)?;
        warn_about_unreachable_members(&client).await?;
        print_result(&format!("{} is a part of the cluster", self.node))
    }
}

impl ClusterReplaceCommand {
    async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let lost_id = resolve_member_id(&client, &self.lost).await?;
        client.add_member(&self.node, Some(&lost_id)).await.map_err(explain)?;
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
    writeln!(io::stdout(), "{}", escape(message.as_bytes()))?;
    Ok(Exit::Ok)
}

/// Prints the members to stdout, and any problem of the whole cluster to stderr.
fn print_cluster(cluster: ClusterHealth, has_leader: bool) -> io::Result<()> {
    for node in cluster.members {
        let problem = node_problem(&node, has_leader);
        print_member(node, problem)?;
    }

    if let Some(problem) = cluster.problem {
        writeln!(io::stderr(), "{}", escape(problem.as_bytes()))?;
    }
    Ok(())
}

fn print_member(node: MemberHealth, problem: Option<String>) -> io::Result<()> {
    let member = node.member;
    let fields = [
        member.id,
        member.url,
        member.role,
        number_or_dash(member.lag),
        number_or_dash(member.last_contact_ms),
        problem.unwrap_or("ok".into()),
    ];
    writeln!(io::stdout(), "{}", fields.map(|field| escape(field.as_bytes())).join("\t"))
}

fn number_or_dash(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

/// Polls the cluster health until every member has responded since this call started, or is known
/// to be unreachable, or `CONTACT_TIMEOUT` has passed. A single health request is not enough,
/// because it takes several seconds before a member is reported as unreachable.
///
/// A member counts as silent if its last response is older than the wait. For example, after a wait
/// of 300 ms, a `last_contact_ms` of 500 belongs to a response from before this call.
async fn poll_health_until_members_respond(client: &Client) -> anyhow::Result<ClusterHealth> {
    let started = Instant::now();
    loop {
        let waited = started.elapsed();
        let mut cluster = client.cluster_health().await.map_err(explain)?;

        let is_awaiting_member = cluster.members.iter().any(|node| may_still_respond(node, waited));
        if waited > CONTACT_TIMEOUT || !is_awaiting_member {
            mark_silent_members(&mut cluster, waited);
            return Ok(cluster);
        }

        tokio::time::sleep(CONTACT_POLL_INTERVAL).await;
    }
}

/// Returns whether the node has been silent during the wait, but is not known to be unreachable.
fn may_still_respond(node: &MemberHealth, waited: Duration) -> bool {
    is_silent_for(node, waited) && node.reachable != Some(false)
}

/// Reports a problem for each member that has been silent during the wait and has no problem yet.
fn mark_silent_members(cluster: &mut ClusterHealth, waited: Duration) {
    for node in &mut cluster.members {
        if is_silent_for(node, waited) && node.problem.is_none() {
            node.problem = Some("it does not answer".to_owned());
        }
    }
}

/// Returns whether the node has not responded for at least `duration`.
fn is_silent_for(node: &MemberHealth, duration: Duration) -> bool {
    node.member.last_contact_ms.is_none_or(|ms| Duration::from_millis(ms) >= duration)
}

/// Describes the node's problem, if it has one.
fn node_problem(node: &MemberHealth, has_leader: bool) -> Option<String> {
    if let Some(problem) = &node.problem {
        return Some(problem.clone());
    }
    if !has_leader {
        return Some("cut off from a majority".to_owned());
    }
    if node.member.role == "learner" {
        return Some("it is given the data".to_owned());
    }

    let is_up_to_date = node.member.lag == Some(0);
    if is_up_to_date { None } else { Some("it is catching up".to_owned()) }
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

/// Removes the scheme and the API path from a URL.
fn address_of(url: &str) -> &str {
    let without_scheme = url.rsplit("://").next().unwrap_or(url);
    without_scheme.trim_end_matches('/').trim_end_matches("/kv-store/v1")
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
        writeln!(io::stderr(), "{}", escape(advice.as_bytes()))?;
    }
    Ok(())
}

fn has_stopped_responding(node: &MemberHealth) -> bool {
    let has_ever_responded = node.member.last_contact_ms.is_some();
    has_ever_responded && node.reachable == Some(false)
}

/// The configuration of a stopped node.
struct OfflineNode {
    settings: ServerSettings,
    config: EmbeddedConfig,
    /// The URL of the node, if `--node-url` is set.
    url: Option<String>,
}

impl OfflineNode {
    fn resolve(args: SettingsArgs) -> anyhow::Result<Self> {
        let settings: ServerSettings = args.resolve()?;
        // Builds for mutation testing can switch on a deliberate bug.
        #[cfg(feature = "mutants")]
        settings.mutant.clone().into_iter().for_each(kvstore_storage::mutant::mutate);

        // The client is only created to validate and normalize the URL.
        let url = match &settings.node_url {
            Some(url) => {
                let client = Client::with_options(url, &settings.client_options())
                    .context("invalid --node-url")?;
                Some(client.url().to_owned())
            }
            None => None,
        };

        let config = EmbeddedConfig::new(&settings.data_dir);
        Ok(Self { settings, config, url })
    }
}

fn init(args: SettingsArgs) -> anyhow::Result<Exit> {
    let OfflineNode { settings, config, url } = OfflineNode::resolve(args)?;
    if let Some(weakness) = settings.weak_secret_message() {
        bail!(weakness);
    }

    let url = match url {
        Some(url) => url,
        None => url_from_listen_address(&settings)?,
    };

    kvstore_cluster::bootstrap_cluster(&config, &url).map_err(FatalError::from)?;
    print_result(&format!(
        "{}: it is the first node of a cluster, at {url}; start it with REPLICA_NODES",
        settings.data_dir.display()
    ))
}

/// Fails for a wildcard address such as 0.0.0.0, which other nodes cannot connect to.
fn url_from_listen_address(settings: &ServerSettings) -> anyhow::Result<String> {
    let scheme = settings.scheme();
    if settings.listen.ip().is_unspecified() {
        bail!(
            "specify the URL at which other nodes can reach this node: --node-url \
             {scheme}://<name>:<port>"
        );
    }
    Ok(format!("{scheme}://{}", local_client_address(settings.listen)))
}

fn recover(args: SettingsArgs) -> anyhow::Result<Exit> {
    let OfflineNode { settings, config, url } = OfflineNode::resolve(args)?;
    kvstore_cluster::recover_cluster(&config, url.as_deref()).map_err(FatalError::from)?;

    let dir = settings.data_dir.display();
    print_result(&format!(
        "{dir}: it is the only node of a new cluster; start it with REPLICA_NODES, and the others \
         with empty data directories"
    ))
}
