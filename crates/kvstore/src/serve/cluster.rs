//! The way of a cluster's nodes to each other, over HTTP connections that they take over.

use std::{collections::HashMap, io, sync::Arc};

use kvstore_api::TakeLink;
use kvstore_client::{Client, ClientOptions, Upgraded};
use kvstore_cluster::{Accept, BoxStream, Connect, Membership};
use kvstore_storage::{Store, StoreState};
use parking_lot::Mutex;

use crate::{error::Fatal, exit::Exit, serve::tls::Encryption, settings::Settings};

/// What the settings say of the cluster that this node is to be a part of, if it is. `objection`: a reason not to form a new one.
pub(crate) fn membership(
    settings: &Settings,
    certificate: Option<&Encryption>,
    objection: Option<String>,
) -> anyhow::Result<Option<Membership>> {
    let Some(nodes) = settings.cluster()? else { return Ok(None) };
    let clients = Arc::new(Clients { options: settings.client_options(), known: Mutex::default() });
    let connect: Connect = Arc::new(move |url| {
        let clients = Arc::clone(&clients);
        Box::pin(async move { clients.link(&url).await })
    });
    let (secret, secret_also) =
        (settings.cluster_secret.clone().unwrap_or_default(), settings.cluster_secret_also.clone());
    let weak_secret = settings.weak_secret();
    if let Some(reason) = &weak_secret {
        tracing::warn!(
            reason,
            "the cluster's secret is short: no new cluster is formed with it, and a running one should change it"
        );
    }
    let objection = weak_secret.or(objection);
    Ok(Some(Membership {
        nodes,
        secret,
        secret_also,
        objection,
        listener_problem: certificate.map(Encryption::expiry),
        connect,
    }))
}

/// The error to exit with if a cluster node failed because its data is corrupt. A restart would fail in the same way.
pub(crate) fn corruption(store: &dyn Store, reason: &str) -> Option<Fatal> {
    let status = store.status();
    let id = status.cluster.filter(|_| status.state == StoreState::Damaged)?.nodes.first()?.id;
    let message = format!(
        "this node's data is corrupt: {reason}. Check the disk. If the other nodes serve, move this node's data directory away, start the node \
         with an empty one, and run `kvstore cluster replace {id:016x} URL`"
    );
    tracing::error!(
        reason,
        "this node exits because its data is corrupt; replace it with `kvstore cluster replace`"
    );
    Some(Fatal::new(Exit::Damaged, message))
}

/// A client for each other node. Making one reads the certificates of all trusted authorities.
struct Clients {
    options: ClientOptions,
    known: Mutex<HashMap<String, Client>>,
}

impl Clients {
    async fn link(&self, url: &str) -> io::Result<BoxStream> {
        let known = self.known.lock().get(url).cloned();
        let client = known.map_or_else(|| self.client(url), Ok)?;
        let linked = match client.link().await {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.link_encrypted(url).await
            }
            linked => linked.map(|stream| (client, stream)),
        };
        let (client, stream) = linked.inspect_err(|_| {
            // The next attempt reads the authorities again: one of them may have been replaced.
            self.known.lock().remove(url);
        })?;
        self.known.lock().insert(url.to_owned(), client);
        Ok(Box::new(stream))
    }

    /// Members keep the URL by which a node was taken in, from before it had a certificate.
    async fn link_encrypted(&self, url: &str) -> io::Result<(Client, Upgraded)> {
        let client = self.client(&url.replacen("http://", "https://", 1))?;
        let stream = client.link().await?;
        Ok((client, stream))
    }

    fn client(&self, url: &str) -> io::Result<Client> {
        Client::with_options(url, &self.options).map_err(io::Error::other)
    }
}

/// What takes connections of the other nodes.
pub(crate) fn take_links(accept: Accept) -> TakeLink {
    Arc::new(move |stream| accept(Box::new(stream)))
}
