//! `kvstore cluster`: the nodes of a cluster, and its beginning with the data of one node.

use std::io::{self, Write};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use kvstore_client::Client;
use kvstore_embedded::EmbeddedConfig;

use crate::{
    banner::reachable,
    client_args::server::{Server, block_on, explain},
    error::Fatal,
    exit::Exit,
    settings::{Given, Settings},
    terminal::escape::escape,
};

/// Show and change the nodes of a cluster
#[derive(Debug, Args)]
pub(super) struct Cluster {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the nodes: id, URL, role, entries behind, milliseconds since the last answer
    Status(Server),
    /// Take an empty node in, and wait until it has the data
    Add(Add),
    /// Take an empty node in, in place of a lost one
    Replace(Replace),
    /// Let a node go
    Remove(Remove),
    /// Make the data of a single node, which is stopped, the beginning of a cluster
    Init(Box<Given>),
    /// Go on with this node alone, which is stopped: for when a majority of the nodes is lost for good
    Recover(Box<Given>),
}

#[derive(Debug, Args)]
struct Add {
    /// Where the other nodes reach it
    #[arg(value_name = "NODE_URL")]
    node: String,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Args)]
struct Replace {
    /// The id of the lost node
    lost: String,
    /// Where the other nodes reach the new one
    #[arg(value_name = "NODE_URL")]
    node: String,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Args)]
struct Remove {
    /// The node's id
    id: String,
    #[command(flatten)]
    server: Server,
}

impl Cluster {
    pub(super) fn run(self) -> anyhow::Result<Exit> {
        match self.action {
            Action::Status(server) => block_on(async { list(&server.client()?).await }),
            Action::Add(Add { node, server }) => block_on(async {
                server.client()?.add_member(&node, None).await.map_err(explain)?;
                said(&format!("{node} is a part of the cluster"))
            }),
            Action::Replace(Replace { lost, node, server }) => block_on(async {
                server.client()?.add_member(&node, Some(&lost)).await.map_err(explain)?;
                said(&format!("{node} has taken the place of {lost}"))
            }),
            Action::Remove(Remove { id, server }) => block_on(async {
                server.client()?.remove_member(&id).await.map_err(explain)?;
                said(&format!("{id} is not a part of the cluster any more"))
            }),
            Action::Init(given) => init(*given),
            Action::Recover(given) => recover(*given),
        }
    }
}

fn said(what: &str) -> anyhow::Result<Exit> {
    writeln!(io::stdout(), "{}", escape(what.as_bytes()))?;
    Ok(Exit::Ok)
}

async fn list(client: &Client) -> anyhow::Result<Exit> {
    let mut out = io::stdout().lock();
    for member in client.members().await.map_err(explain)? {
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let fields = [member.id, member.url, member.role, number(member.lag), number(member.last_contact_ms)];
        writeln!(out, "{}", fields.map(|field| escape(field.as_bytes())).join("\t"))?;
    }
    Ok(Exit::Ok)
}

/// Opens the data directory of a stopped server, and says where other nodes reach it, as far as the settings tell.
fn offline(given: Given) -> anyhow::Result<(Settings, EmbeddedConfig, Option<String>)> {
    let settings: Settings = given.resolve()?;
    let url = settings
        .node_url
        .as_ref()
        .map(|url| Client::with_options(url, &settings.client_options()).context("--node-url can't be used"))
        .transpose()?;
    let config = EmbeddedConfig::new(&settings.data_dir);
    Ok((settings, config, url.map(|client| client.url().to_owned())))
}

fn init(given: Given) -> anyhow::Result<Exit> {
    let (settings, config, url) = offline(given)?;
    let url = match url {
        Some(url) => url,
        None if settings.listen.ip().is_unspecified() => {
            bail!("say where the other nodes reach this one: --node-url {}://<name>:<port>", settings.scheme())
        }
        None => format!("{}://{}", settings.scheme(), reachable(settings.listen)),
    };
    kvstore_embedded::begin_cluster(&config, &url).map_err(Fatal::from)?;
    said(&format!("{}: it is the first node of a cluster, at {url}; start it with REPLICA_NODES", settings.data_dir.display()))
}

fn recover(given: Given) -> anyhow::Result<Exit> {
    let (settings, config, url) = offline(given)?;
    kvstore_embedded::recover_cluster(&config, url.as_deref()).map_err(Fatal::from)?;
    let dir = settings.data_dir.display();
    said(&format!("{dir}: it is the only node of a new cluster; start it with REPLICA_NODES, and the others with empty data directories"))
}
