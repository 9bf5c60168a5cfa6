//! Parses `REPLICA_NODES`, which is a comma-separated list or a JSON array of nodes.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use kvstore_client::{Client, ClientError, ClientOptions};
use serde::Deserialize;

use super::{ServerSettings, StorageBackend};
use crate::limits::OTHER_NODES_MAX;

const VARIABLE: &str = "REPLICA_NODES";
/// The supported cluster sizes. An even number of nodes would not tolerate any additional failure.
const CLUSTER_SIZES: [usize; 2] = [3, 5];

/// The minimum length of the cluster secret. The handshake reveals a keyed hash to any caller, so a
/// short secret could be brute-forced offline.
const SECRET_BYTES_MIN: usize = 16;

/// An element of the JSON array.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    url: String,
}

impl ServerSettings {
    /// Returns a client for each other node in a PostgreSQL deployment, in the configured order and
    /// without duplicates. The list is empty for embedded storage.
    ///
    /// # Errors
    /// Returns an error if the setting is invalid or lists too many nodes.
    pub(crate) fn other_nodes(&self) -> anyhow::Result<Vec<Client>> {
        match self.storage {
            StorageBackend::Embedded => return Ok(Vec::new()),
            StorageBackend::Postgres => {}
        }

        let this_node = self.own_client();
        let mut nodes = self.configured_nodes()?;
        if let Some(this_node) = this_node {
            nodes.retain(|node| node.url() != this_node.url());
        }

        ensure!(
            nodes.len() <= OTHER_NODES_MAX,
            "{VARIABLE} lists {} other nodes; it must list at most {OTHER_NODES_MAX}",
            nodes.len()
        );
        Ok(nodes)
    }

    /// Returns the URLs of all cluster nodes, or `None` if this node is not configured for a
    /// cluster.
    ///
    /// # Errors
    /// Returns an error if the setting is invalid or does not list three or five nodes.
    pub(crate) fn cluster_node_urls(&self) -> anyhow::Result<Option<Vec<String>>> {
        match self.storage {
            StorageBackend::Embedded => {}
            StorageBackend::Postgres => return Ok(None),
        }

        let mut nodes: Vec<_> =
            self.configured_nodes()?.iter().map(|node| node.url().to_owned()).collect();
        if nodes.is_empty() {
            return Ok(None);
        }

        // The list may omit this node if `--node-url` names it.
        if let Some(this_node) = self.own_client()
            && !nodes.iter().any(|url| url == this_node.url())
        {
            nodes.push(this_node.url().to_owned());
        }
        nodes.sort();

        self.check_cluster(&nodes)?;
        Ok(Some(nodes))
    }

    fn check_cluster(&self, nodes: &[String]) -> anyhow::Result<()> {
        ensure!(
            CLUSTER_SIZES.contains(&nodes.len()),
            "{VARIABLE} lists {}; a cluster must have three or five nodes, and every node must \
             list all of them",
            if nodes.len() == 1 { "one node".to_owned() } else { format!("{} nodes", nodes.len()) }
        );

        let has_secret = self.cluster_secret.as_ref().is_some_and(|secret| !secret.is_empty());
        if !has_secret && let Some(reason) = self.reason_for_secret() {
            bail!("{reason}; set the same KVSTORE_CLUSTER_SECRET on all cluster nodes");
        }
        Ok(())
    }

    /// Returns why cluster nodes must authenticate each other, unless anyone who can reach this node
    /// may use its data anyway.
    const fn reason_for_secret(&self) -> Option<&'static str> {
        if !self.listen.ip().is_loopback() {
            Some("the listen address is reachable from other machines")
        } else if self.token.is_some() || self.token_file.is_some() {
            Some("a token is set, but a node without it could join the cluster and read all data")
        } else {
            None
        }
    }

    /// Returns a message if this node needs a cluster secret, and its secret is too short.
    pub(crate) fn weak_secret_message(&self) -> Option<String> {
        let secret = self.cluster_secret.as_ref()?;
        if secret.len() >= SECRET_BYTES_MIN || self.reason_for_secret().is_none() {
            return None;
        }

        Some(format!(
            "KVSTORE_CLUSTER_SECRET has fewer than {SECRET_BYTES_MIN} bytes and could be guessed; \
             generate one with `openssl rand -hex 16`"
        ))
    }

    /// Returns the client options for connecting to other nodes.
    pub(crate) fn client_options(&self) -> ClientOptions {
        ClientOptions {
            ca_file: self.tls.ca_file().map(Path::to_owned),
            ..ClientOptions::default()
        }
    }

    /// Creates a client for this node, if `--node-url` is set and valid.
    fn own_client(&self) -> Option<Client> {
        self.client(self.node_url.as_deref()?).ok()
    }

    /// Creates a client for another node. A URL without a scheme uses this node's scheme.
    fn client(&self, url: &str) -> Result<Client, ClientError> {
        let url = if url.contains("://") {
            url.to_owned()
        } else {
            format!("{}://{url}", self.tls.scheme())
        };
        Client::with_options(&url, &self.client_options())
    }

    /// Returns a client for each configured node, in order and without duplicates.
    fn configured_nodes(&self) -> anyhow::Result<Vec<Client>> {
        let text = self.replica_nodes.as_deref().unwrap_or_default().trim();
        if text.is_empty() {
            return Ok(Vec::new());
        }

        let mut nodes: Vec<Client> = Vec::new();
        for url in parse_node_list(text)? {
            let node = self.client(&url).with_context(|| format!("{VARIABLE} is invalid"))?;
            let is_duplicate = nodes.iter().any(|earlier| earlier.url() == node.url());
            if !is_duplicate {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }
}

fn parse_node_list(text: &str) -> anyhow::Result<Vec<String>> {
    if text.starts_with('[') && text.ends_with(']') {
        let elements: Vec<NodeEntry> = serde_json::from_str(text).with_context(|| {
            format!(
                "{VARIABLE} must be a JSON array of {{\"url\": ...}} objects or a comma-separated \
                 list of host:port addresses"
            )
        })?;
        return Ok(elements.into_iter().map(|element| element.url).collect());
    }

    Ok(text.split(',').map(str::trim).filter(|url| !url.is_empty()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, node_url: Option<&str>) -> anyhow::Result<Vec<String>> {
        let settings = ServerSettings {
            storage: StorageBackend::Postgres,
            replica_nodes: Some(text.into()),
            node_url: node_url.map(Into::into),
            ..ServerSettings::default()
        };
        Ok(settings.other_nodes()?.iter().map(|node| node.url().to_owned()).collect())
    }

    #[test]
    fn node_list_accepts_comma_separated_and_json_formats() {
        let expected = ["http://n2:8000", "http://n3"];
        for text in [
            "n2:8000,n3",
            " http://n2:8000/kv-store/v1 , n3:80,",
            r#"[{"url": "http://n2:8000/kv-store/v1/"}, {"url": "http://n3"}]"#,
            "n1:8000,n2:8000,n3,n2:8000",
        ] {
            assert_eq!(
                parsed(text, Some("http://n1:8000/kv-store/v1")).expect("nodes"),
                expected,
                "input: {text}"
            );
        }
        assert_eq!(
            parsed("[::1]:8000", None).expect("nodes"),
            ["http://[::1]:8000"],
            "an IPv6 address in brackets must not be parsed as JSON"
        );
        assert!(parsed(" ", None).expect("none").is_empty());
    }

    #[test]
    fn cluster_requires_three_or_five_nodes_and_a_secret() {
        let cluster = |nodes: &str, node_url: Option<&str>, listen: &str, secret: Option<&str>| {
            let settings = ServerSettings {
                replica_nodes: Some(nodes.into()),
                node_url: node_url.map(Into::into),
                listen: listen.parse().expect("an address"),
                cluster_secret: secret.map(Into::into),
                ..ServerSettings::default()
            };
            settings.cluster_node_urls()
        };
        let all = ["http://n1", "http://n2", "http://n3"].map(str::to_owned).to_vec();
        assert_eq!(
            cluster("n3,n1,n2", None, "127.0.0.1:1", None).expect("nodes"),
            Some(all.clone())
        );
        assert_eq!(
            cluster("n2,n3", Some("http://n1/kv-store/v1"), "10.0.0.1:1", Some("s"))
                .expect("nodes"),
            Some(all)
        );
        assert!(
            cluster("n1,n2", None, "127.0.0.1:1", None)
                .expect_err("two")
                .to_string()
                .contains("2 nodes")
        );
        let message =
            cluster("n1,n2,n3", None, "0.0.0.0:1", None).expect_err("no secret").to_string();
        assert!(message.contains("KVSTORE_CLUSTER_SECRET"), "{message}");
    }

    #[test]
    fn invalid_node_list_error_names_the_setting() {
        for text in
            ["ftp://n2", "n2:99999", "n2/?x=1", "[\"n2\"]", "[{\"url\": \"n2\", \"port\": 1}]"]
        {
            let message = format!("{:#}", parsed(text, None).expect_err(text));
            assert!(message.starts_with(VARIABLE), "unexpected message for {text}: {message}");
        }
        let many =
            (0..=OTHER_NODES_MAX).map(|node| format!("n{node}")).collect::<Vec<_>>().join(",");
        assert!(parsed(&many, None).expect_err("too many").to_string().contains("at most"));
    }
}
