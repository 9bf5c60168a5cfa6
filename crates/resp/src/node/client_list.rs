//! Selects this node's connections for `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`.

use std::{collections::HashSet, sync::Arc};

use crate::node::{
    client::{ClientFilter, ClientSettings},
    client_activity::Interruption,
    state::RespNode,
};

impl RespNode {
    /// Returns this node's lines of `CLIENT LIST`.
    pub(crate) fn list_clients(&self, filter: &ClientFilter) -> String {
        self.find_clients(filter).iter().map(|client| client.info_line(self.address)).collect()
    }

    /// Returns the number of this node's connections that were affected.
    pub(crate) fn interrupt_clients(&self, filter: &ClientFilter, how: Interruption) -> usize {
        let mut affected = 0;
        for client in self.find_clients(filter) {
            if client.activity.interrupt(how) {
                affected += 1;
            }
        }
        affected
    }

    /// Returns the connections that match the filter and have not been killed.
    pub(crate) fn find_clients(&self, filter: &ClientFilter) -> Vec<Arc<ClientSettings>> {
        let subscribers = self.channels.subscriber_ids();
        let clients = self.clients.lock();
        let found = clients
            .values()
            .filter(|client| filter.matches(client, &subscribers) && !client.activity.is_killed());
        found.cloned().collect()
    }
}

impl ClientFilter {
    /// A field of the filter that is not set matches every client.
    fn matches(&self, client: &ClientSettings, subscribers: &HashSet<u64>) -> bool {
        self.user.as_ref().is_none_or(|user| client.user == *user)
            && self.is_subscriber.is_none_or(|wanted| subscribers.contains(&client.id) == wanted)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id.cast_signed()))
            && self.except_id != Some(client.id)
            && self.address.as_deref().is_none_or(|address| client.address() == address)
            && self.listed_user.as_deref().is_none_or(|user| client.listed_user() == user)
            && self.age_seconds_min.is_none_or(|age| client.age_seconds() >= age)
    }
}
