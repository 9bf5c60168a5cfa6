//! Implements `UNSUBSCRIBE` and its variants.
//!
//! Messages reach a subscriber some time after their commit, so a subscription cannot end at once.
//! It moves to a *barrier* (see `barriers.rs`), which removes it and sends the confirmation once
//! the earlier messages have been sent. In the meantime, `PUBLISH` no longer counts the
//! subscription.

use bytes::Bytes;

use crate::{
    connection::{state::RespConnection, subscriber::confirmation},
    handler::command::CommandResult,
    node::channels::SubscriptionKind,
};

impl RespConnection<'_> {
    /// Ends subscriptions at a new barrier, and returns the confirmations. If `names` is empty,
    /// ends all subscriptions of this kind.
    pub(crate) fn unsubscribe(
        &mut self,
        command: &'static str,
        kind: SubscriptionKind,
        mut names: Vec<Bytes>,
    ) -> Vec<CommandResult> {
        if names.is_empty() {
            let topics =
                self.subscriptions.iter().flat_map(|subscriptions| subscriptions.topics.keys());
            names.extend(topics.filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()));
        }
        if names.is_empty() {
            return vec![confirmation(command, None, self.reported_count(kind))];
        }

        let mut ending = Vec::new();
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let topics = self.subscriptions.as_mut().map(|subscriptions| &mut subscriptions.topics);
            let removed = topics.and_then(|topics| topics.remove(&(kind, name.clone())));
            if let Some(removed) = removed {
                ending.push(removed);
                self.client.activity.add_subscriptions(kind, -1);
            }
            confirmations.push(confirmation(command, Some(name), self.reported_count(kind)));
        }

        self.add_barrier(ending);
        confirmations
    }
}
