//! The settings and the token of a connection's client.

use std::{net::SocketAddr, ops::Deref, sync::Arc, time::Instant};

use kvstore_service::{Caller, CallerCache};

use crate::{
    error::CommandError,
    node::{
        client::{ClientSettings, ReplyMode},
        state::RespNode,
        tracking::table::TrackerId,
    },
};

/// Keeps the node's client list, which `CLIENT LIST` reads, up to date with a client's settings.
pub(super) struct ConnectedClient<'a> {
    node: &'a RespNode,
    settings: Arc<ClientSettings>,
    callers: CallerCache,
}

impl<'a> ConnectedClient<'a> {
    pub(super) fn new(node: &'a RespNode, id: u64, peer: Option<SocketAddr>) -> Self {
        let settings = Arc::new(ClientSettings::new(id, peer, Instant::now()));
        let client = Self { node, settings, callers: CallerCache::default() };
        client.register();
        client
    }

    /// Returns the caller, provided that the connection's token is still valid.
    pub(super) fn caller(&mut self) -> Result<Arc<Caller>, CommandError> {
        Ok(Arc::clone(self.callers.caller(&self.node.service, self.settings.token.as_deref())?))
    }

    /// Returns whether the connection has presented a token or does not need one. The token may
    /// have become invalid since then.
    pub(super) fn has_token(&self) -> bool {
        self.settings.token.is_some() || !self.node.service.token_cache().has_root()
    }

    /// Returns the settings for an executor, whose commands change their own copy.
    #[inline]
    pub(super) fn shared_settings(&self) -> Arc<ClientSettings> {
        Arc::clone(&self.settings)
    }

    /// Takes over the settings that executed commands have left.
    #[inline]
    pub(super) fn adopt(&mut self, settings: &Arc<ClientSettings>) {
        if !Arc::ptr_eq(&self.settings, settings) {
            self.settings = Arc::clone(settings);
            self.register();
        }
    }

    /// Restores the settings of a new connection.
    pub(super) fn reset(&mut self) {
        let ClientSettings { id, peer, connected_at, .. } = *self.settings;
        let activity = Arc::clone(&self.settings.activity);
        self.settings =
            Arc::new(ClientSettings { activity, ..ClientSettings::new(id, peer, connected_at) });
        self.register();
    }

    /// Returns whether `CLIENT REPLY` allows the next reply, and counts the reply if it is skipped.
    #[inline]
    pub(super) fn should_send_reply(&mut self) -> bool {
        // The settings are shared, so `make_mut` may copy them, which the usual mode avoids.
        match self.settings.reply_mode {
            ReplyMode::On => true,
            _ => Arc::make_mut(&mut self.settings).should_send_reply(),
        }
    }

    pub(super) fn set_tracker_id(&mut self, id: TrackerId) {
        if let Some(tracking) = &mut Arc::make_mut(&mut self.settings).tracking {
            tracking.id = Some(id);
        }
    }

    /// Ends the effect of `CLIENT CACHING`.
    pub(super) fn end_caching_exception(&mut self) {
        if let Some(tracking) = &mut Arc::make_mut(&mut self.settings).tracking {
            tracking.is_exception = false;
        }
    }

    pub(super) fn unregister(&self) {
        self.node.clients.lock().remove(&self.settings.id);
    }

    fn register(&self) {
        self.node.clients.lock().insert(self.settings.id, Arc::clone(&self.settings));
    }
}

impl Deref for ConnectedClient<'_> {
    type Target = ClientSettings;

    #[inline]
    fn deref(&self) -> &ClientSettings {
        &self.settings
    }
}
