//! `kvstore cluster status`: prints the state of each member. With `--check`, it also decides
//! whether it is safe to restart a node.

use std::io::{self, Write};

use clap::Args;
use kvstore_client::{Client, ClusterHealth, MemberHealth};
use kvstore_text::escape;

use super::contact::poll_health_until_members_respond;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::streams,
};

#[derive(Debug, Args)]
pub(super) struct ClusterStatusCommand {
    /// Exit with 1 unless it is safe to restart one node
    ///
    /// A restart is safe if every node responds and is healthy, and the cluster can tolerate a
    /// failure.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    server: ServerArgs,
}

impl ClusterStatusCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        if self.check { check_restart_is_safe(&client).await } else { show_status(&client).await }
    }
}

async fn show_status(client: &Client) -> anyhow::Result<Exit> {
    let cluster = client.cluster_health().await.map_err(explain)?;
    print_cluster(&cluster)?;
    Ok(if cluster.has_leader { Exit::Ok } else { Exit::NotFoundOrUnhealthy })
}

async fn check_restart_is_safe(client: &Client) -> anyhow::Result<Exit> {
    let cluster = poll_health_until_members_respond(client).await?;
    print_cluster(&cluster)?;

    let has_member_problem =
        cluster.members.iter().any(|node| node_problem(node, &cluster).is_some());
    if has_member_problem || cluster.problem.is_some() {
        return Ok(Exit::NotFoundOrUnhealthy);
    }

    if cluster.nodes_to_spare == 0 {
        writeln!(
            streams::stderr(),
            "the cluster cannot tolerate a node failure; it needs at least three members for that"
        )?;
        return Ok(Exit::NotFoundOrUnhealthy);
    }

    Ok(if cluster.has_leader { Exit::Ok } else { Exit::NotFoundOrUnhealthy })
}

/// Prints the members to stdout, and any problem of the whole cluster to stderr.
fn print_cluster(cluster: &ClusterHealth) -> io::Result<()> {
    for node in &cluster.members {
        print_member(node, node_problem(node, cluster))?;
    }

    if let Some(problem) = &cluster.problem {
        writeln!(streams::stderr(), "{}", escape(problem.as_bytes()))?;
    }
    Ok(())
}

fn print_member(node: &MemberHealth, problem: Option<String>) -> io::Result<()> {
    let member = &node.member;
    let fields = [
        &member.id,
        &member.url,
        &member.role,
        &number_or_dash(member.lag),
        &number_or_dash(member.last_contact_ms),
        &problem.unwrap_or("ok".into()),
    ];
    writeln!(streams::stdout(), "{}", fields.map(|field| escape(field.as_bytes())).join("\t"))
}

fn number_or_dash(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

/// Describes the node's problem, if it has one.
fn node_problem(node: &MemberHealth, cluster: &ClusterHealth) -> Option<String> {
    if let Some(problem) = &node.problem {
        return Some(problem.clone());
    }
    if !cluster.has_leader {
        return Some("cut off from a majority".to_owned());
    }
    if node.member.role == "learner" {
        return Some("it is given the data".to_owned());
    }

    let is_up_to_date = node.member.lag == Some(0);
    if is_up_to_date { None } else { Some("it is catching up".to_owned()) }
}
