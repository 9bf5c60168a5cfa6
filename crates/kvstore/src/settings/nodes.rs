//! `REPLICA_NODES`: the other nodes, in one of the forms that people write.

use anyhow::{Context, ensure};
use kvstore_client::{Client, ClientError, ClientOptions};
use serde::Deserialize;

use super::{Settings, Storage};

use crate::limits::OTHER_NODES_MAX;

const VARIABLE: &str = "REPLICA_NODES";
/// With one more node, no more of them may fail.
const CLUSTER_SIZES: [usize; 2] = [3, 5];

/// The handshake gives any caller a keyed hash, against which a short secret can be guessed offline.
const SECRET_BYTES_MIN: usize = 16;

/// An element of the JSON form.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    url: String,
}

impl Settings {
    /// Clients of the other nodes, each once and without this one, in the order of the setting.
    ///
    /// # Errors
    /// The setting can't be used, or the storage is embedded.
    pub(crate) fn other_nodes(&self) -> anyhow::Result<Vec<Client>> {
        match self.storage {
            Storage::Embedded => return Ok(Vec::new()),
            Storage::Postgres => {}
        }
        let own = self.node_url.as_deref().and_then(|url| self.client(url).ok());
        let nodes = self.configured_nodes(own.as_ref())?;
        ensure!(
            nodes.len() <= OTHER_NODES_MAX,
            "{VARIABLE} names {} other nodes; give at most {OTHER_NODES_MAX}",
            nodes.len()
        );
        Ok(nodes)
    }

    /// The URLs of all nodes of the cluster that this one is to be a part of, if it is.
    ///
    /// # Errors
    /// The setting can't be used, or does not name three or five nodes.
    pub(crate) fn cluster(&self) -> anyhow::Result<Option<Vec<String>>> {
        match self.storage {
            Storage::Embedded => {}
            Storage::Postgres => return Ok(None),
        }
        let mut nodes: Vec<_> =
            self.configured_nodes(None)?.iter().map(|node| node.url().to_owned()).collect();
        if nodes.is_empty() {
            return Ok(None);
        }
        if let Some(own) = self
            .node_url
            .as_deref()
            .and_then(|url| self.client(url).ok())
            .filter(|own| !nodes.iter().any(|url| url == own.url()))
        {
            nodes.push(own.url().to_owned());
        }
        nodes.sort();
        ensure!(
            CLUSTER_SIZES.contains(&nodes.len()),
            "{VARIABLE} names {}; a cluster has three or five nodes, each of which is given all of them",
            if nodes.len() == 1 { "one node".to_owned() } else { format!("{} nodes", nodes.len()) }
        );
        let is_non_loopback = !self.listen.ip().is_loopback();
        ensure!(
            !is_non_loopback || self.cluster_secret.is_some(),
            "other machines can reach this address: give all nodes of the cluster one KVSTORE_CLUSTER_SECRET"
        );
        Ok(Some(nodes))
    }

    /// What is wrong with the cluster's secret, where other machines can reach this node.
    pub(crate) fn weak_secret(&self) -> Option<String> {
        self.cluster_secret
            .as_ref()
            .filter(|secret| secret.len() < SECRET_BYTES_MIN && !self.listen.ip().is_loopback())?;
        Some(format!(
            "KVSTORE_CLUSTER_SECRET has fewer than {SECRET_BYTES_MIN} bytes, and could be guessed; make one with `openssl rand -hex 16`"
        ))
    }

    /// How other nodes are spoken to.
    pub(crate) fn client_options(&self) -> ClientOptions {
        ClientOptions { ca_file: self.ca_file.clone(), ..ClientOptions::default() }
    }

    /// A client of another node. Without a scheme it is spoken to as this one is.
    fn client(&self, url: &str) -> Result<Client, ClientError> {
        let url =
            if url.contains("://") { url.to_owned() } else { format!("{}://{url}", self.scheme()) };
        Client::with_options(&url, &self.client_options())
    }

    /// The nodes of the setting, each once, in its order.
    fn configured_nodes(&self, excluded: Option<&Client>) -> anyhow::Result<Vec<Client>> {
        let Some(text) =
            self.replica_nodes.as_deref().map(str::trim).filter(|text| !text.is_empty())
        else {
            return Ok(Vec::new());
        };
        let mut nodes: Vec<Client> = Vec::new();
        for url in urls(text)? {
            let node = self.client(&url).with_context(|| format!("{VARIABLE} can't be used"))?;
            if excluded.into_iter().chain(&nodes).all(|known| known.url() != node.url()) {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }
}

fn urls(text: &str) -> anyhow::Result<Vec<String>> {
    if text.starts_with('[') && text.ends_with(']') {
        let elements: Vec<NodeEntry> = serde_json::from_str(text)
            .with_context(|| format!("{VARIABLE} is not a JSON array of {{\"url\": ...}}, or host:port with commas between"))?;
        return Ok(elements.into_iter().map(|element| element.url).collect());
    }
    Ok(text.split(',').map(str::trim).filter(|url| !url.is_empty()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, node_url: Option<&str>) -> anyhow::Result<Vec<String>> {
        let settings = Settings {
            storage: Storage::Postgres,
            replica_nodes: Some(text.into()),
            node_url: node_url.map(Into::into),
            ..Settings::default()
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
                "of {text}"
            );
        }
        assert_eq!(
            parsed("[::1]:8000", None).expect("nodes"),
            ["http://[::1]:8000"],
            "brackets of an address are no JSON"
        );
        assert!(parsed(" ", None).expect("none").is_empty());
    }

    #[test]
    fn cluster_requires_three_or_five_nodes_and_a_secret() {
        let cluster = |nodes: &str, node_url: Option<&str>, listen: &str, secret: Option<&str>| {
            let settings = Settings {
                replica_nodes: Some(nodes.into()),
                node_url: node_url.map(Into::into),
                listen: listen.parse().expect("an address"),
                cluster_secret: secret.map(Into::into),
                ..Settings::default()
            };
            settings.cluster()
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
            assert!(message.starts_with(VARIABLE), "{text} said {message}");
        }
        let many =
            (0..=OTHER_NODES_MAX).map(|node| format!("n{node}")).collect::<Vec<_>>().join(",");
        assert!(parsed(&many, None).expect_err("too many").to_string().contains("at most"));
    }
}
