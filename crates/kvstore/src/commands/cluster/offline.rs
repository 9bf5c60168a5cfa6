//! `kvstore cluster init` and `kvstore cluster recover`, which create a cluster from the data
//! directory of a stopped node.

use std::io::Write;

use anyhow::{Context, bail};
use kvstore_client::Client;
use kvstore_embedded::EmbeddedConfig;
use kvstore_text::escape;

use crate::{
    error::FatalError,
    exit::Exit,
    settings::{ServerSettings, SettingsArgs, local_client_address},
    terminal::streams,
};

pub(super) fn init(args: SettingsArgs) -> anyhow::Result<Exit> {
    let OfflineNode { settings, config, url } = OfflineNode::resolve(args)?;
    if let Some(weakness) = settings.weak_secret_message() {
        bail!(weakness);
    }

    let url = match url {
        Some(url) => url,
        None => url_from_listen_address(&settings)?,
    };

    kvstore_cluster::bootstrap_cluster(&config, &url).map_err(FatalError::from)?;
    let message = format!(
        "{}: it is the first node of a cluster, at {url}; start it with REPLICA_NODES",
        settings.data_dir.display()
    );
    writeln!(streams::stdout(), "{}", escape(message.as_bytes()))?;
    Ok(Exit::Ok)
}

/// Fails for a wildcard address such as 0.0.0.0, which other nodes cannot connect to.
fn url_from_listen_address(settings: &ServerSettings) -> anyhow::Result<String> {
    let scheme = settings.tls.scheme();
    if settings.listen.ip().is_unspecified() {
        bail!(
            "specify the URL at which other nodes can reach this node: --node-url \
             {scheme}://<name>:<port>"
        );
    }
    Ok(format!("{scheme}://{}", local_client_address(settings.listen)))
}

pub(super) fn recover(args: SettingsArgs) -> anyhow::Result<Exit> {
    let OfflineNode { settings, config, url } = OfflineNode::resolve(args)?;
    kvstore_cluster::recover_cluster(&config, url.as_deref()).map_err(FatalError::from)?;

    let dir = settings.data_dir.display();
    let message = format!(
        "{dir}: it is the only node of a new cluster; start it with REPLICA_NODES, and the others \
         with empty data directories"
    );
    writeln!(streams::stdout(), "{}", escape(message.as_bytes()))?;
    Ok(Exit::Ok)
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
        settings.mutant.clone().into_iter().for_each(kvstore_storage::deliberate_bug::enable);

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
