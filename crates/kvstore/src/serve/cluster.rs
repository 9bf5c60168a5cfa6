//! Connects cluster nodes to each other over upgraded HTTP connections.

use std::{collections::HashMap, io, sync::Arc};

use kvstore_api::PeerConnectionHandler;
use kvstore_client::{Client, ClientOptions, Upgraded};
use kvstore_cluster::{BoxStream, MembershipSettings, PeerAcceptor, PeerConnector};
use kvstore_storage::{Store, StoreState};
use parking_lot::Mutex;

use crate::{error::FatalError, exit::Exit, serve::tls::ServerTls, settings::ServerSettings};

/// Builds the cluster configuration from the settings, or returns `None` for a standalone node.
/// `bootstrap_blocker` is a reason why the node must not bootstrap a new cluster.
pub(crate) fn membership(
    settings: &ServerSettings,
    certificate: Option<&ServerTls>,
    bootstrap_blocker: Option<String>,
) -> anyhow::Result<Option<MembershipSettings>> {
    let Some(nodes) = settings.cluster_node_urls()? else { return Ok(None) };

    let clients =
        Arc::new(PeerClients { options: settings.client_options(), by_url: Mutex::default() });
    let connect: PeerConnector = Arc::new(move |url| {
        let clients = Arc::clone(&clients);
        Box::pin(async move { clients.connect(&url).await })
    });

    let weak_secret = settings.weak_secret_message();
    if let Some(reason) = &weak_secret {
        tracing::warn!(
            reason,
            "the cluster secret is too short; a new cluster cannot be bootstrapped with it, and \
             an existing cluster should rotate it"
        );
    }

    let bootstrap_blocker = weak_secret.or(bootstrap_blocker);
    Ok(Some(MembershipSettings {
        nodes,
        secret: settings.cluster_secret.clone().unwrap_or_default(),
        secondary_secret: settings.cluster_secret_also.clone(),
        bootstrap_blocker,
        listener_problem: certificate.map(ServerTls::health_check),
        connect,
    }))
}

/// The error to exit with if a cluster node failed because its data is corrupt. A restart would
/// fail in the same way.
pub(crate) fn corruption_error(store: &dyn Store, reason: &str) -> Option<FatalError> {
    let status = store.status();
    if status.state != StoreState::Corrupt {
        return None;
    }

    // The status lists this node first.
    let id = status.cluster?.nodes.first()?.id;
    let message = format!(
        "this node's data is corrupt: {reason}. Check the disk. If the other nodes are still \
         serving requests, move this node's data directory away, start the node with an empty \
         one, and run `kvstore cluster replace {id:016x} URL`"
    );
    tracing::error!(
        reason,
        "this node exits because its data is corrupt; replace it with `kvstore cluster replace`"
    );
    Some(FatalError::new(Exit::Corrupt, message))
}

/// Caches one client per peer, because creating a client loads all trusted CA certificates.
struct PeerClients {
    options: ClientOptions,
    by_url: Mutex<HashMap<String, Client>>,
}

impl PeerClients {
    async fn connect(&self, url: &str) -> io::Result<BoxStream> {
        let cached = self.by_url.lock().get(url).cloned();
        let client = match cached {
            Some(client) => client,
            None => self.client(url)?,
        };

        let connected = match client.link().await {
            Ok(stream) => Ok((client, stream)),
            // This error means that the peer rejects plain HTTP.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => self.connect_tls(url).await,
            Err(error) => Err(error),
        };

        match connected {
            Ok((client, stream)) => {
                self.by_url.lock().insert(url.to_owned(), client);
                Ok(Box::new(stream))
            }
            Err(error) => {
                // Evict the client so that the next attempt reloads the CA certificates, which may
                // have been replaced.
                self.by_url.lock().remove(url);
                Err(error)
            }
        }
    }

    /// Connects over HTTPS to a peer that rejected plain HTTP. This is needed if the peer joined
    /// the cluster before it had a certificate, because the membership still has its `http://` URL.
    async fn connect_tls(&self, url: &str) -> io::Result<(Client, Upgraded)> {
        let client = self.client(&url.replacen("http://", "https://", 1))?;
        let stream = client.link().await?;
        Ok((client, stream))
    }

    fn client(&self, url: &str) -> io::Result<Client> {
        Client::with_options(url, &self.options).map_err(io::Error::other)
    }
}

/// Returns the handler for incoming peer connections.
pub(crate) fn peer_connection_handler(accept: PeerAcceptor) -> PeerConnectionHandler {
    Arc::new(move |stream| accept(Box::new(stream)))
}
