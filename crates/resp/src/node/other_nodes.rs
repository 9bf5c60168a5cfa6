//! Sends a [message](super::peer_message) about Redis clients to every other node that can have some.

use bytes::Bytes;
use kvstore_service::ServiceError;

use super::state::RespNode;
use crate::error::CommandError;

impl RespNode {
    pub(crate) fn may_have_other_nodes(&self) -> bool {
        self.service.is_replicated() || self.service.node_presence().is_some()
    }

    /// Returns the replies of the other nodes. `command` is named in a refusal.
    pub(crate) async fn ask_other_nodes(
        &self,
        command: &str,
        message: Bytes,
    ) -> Result<Vec<Bytes>, CommandError> {
        if self.service.is_replicated() {
            return Ok(self.service.broadcast(message).await);
        }

        let nodes = self.database_peers().await?.map_err(|obstacle| obstacle.refusal(command))?;
        self.ask_database_peers(nodes, message).await
    }

    /// Returns the other nodes on the PostgreSQL database that have clients, if all can be asked.
    pub(crate) async fn database_peers(
        &self,
    ) -> Result<Result<Vec<u64>, Unreachable>, CommandError> {
        let nodes = self.service.nodes_with_clients().await.map_err(ServiceError::from)?;
        if !nodes.is_empty() && !self.service.has_change_feed() {
            return Ok(Err(Unreachable::NoFeed));
        }
        Ok(nodes.iter().map(|node| node.id.ok_or(Unreachable::EarlierVersion)).collect())
    }

    pub(crate) async fn ask_database_peers(
        &self,
        nodes: Vec<u64>,
        message: Bytes,
    ) -> Result<Vec<Bytes>, CommandError> {
        if nodes.is_empty() {
            return Ok(Vec::new());
        }

        let _presence = self.presence.hold(self).await;
        Ok(self.service.ask_nodes(nodes, message).await?)
    }
}

/// The reason why a node on PostgreSQL cannot ask another one.
#[derive(Clone, Copy)]
pub(crate) enum Unreachable {
    NoFeed,
    EarlierVersion,
}

impl Unreachable {
    pub(crate) fn refusal(self, command: &str) -> CommandError {
        let remedy = match self {
            Self::NoFeed => "turn the change feed on, or send all Redis clients to one node",
            Self::EarlierVersion => "upgrade that node",
        };
        let text = format!(
            "ERR {command} cannot cover the Redis clients of another node on this PostgreSQL \
             database; {remedy}"
        );
        CommandError::over_limit("clients of other nodes", text)
    }
}
