//! The per-connection settings that commands can change. This module does no I/O.

use std::{collections::HashSet, net::SocketAddr, sync::Arc, time::Instant};

use kvstore_types::Consistency;

use crate::{
    data::databases::DatabaseNumber,
    node::{
        client_activity::ClientActivity,
        subscriber_counts::SubscriptionKind,
        tracking::{settings::TrackingSettings, table::TrackerId},
    },
    protocol::reply::RespVersion,
};

/// The fields of `CLIENT LIST` that kvstore does not track. Clients parse each line as a fixed
/// record.
const CONSTANT_FIELDS: &str = "fd=0 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 \
    obl=0 oll=0 omem=0 tot-mem=0 events=r";

/// A connection's settings. They are copied on write, because `CLIENT LIST` shares them and a
/// transaction may be retried.
#[derive(Debug, Clone)]
pub(crate) struct ClientSettings {
    pub(crate) id: u64,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) connected_at: Instant,
    pub(crate) activity: Arc<ClientActivity>,
    /// Set when `CLIENT KILL` selects its own connection.
    pub(crate) closes_after_reply: bool,
    pub(crate) database: DatabaseNumber,
    pub(crate) version: RespVersion,
    pub(crate) consistency: Consistency,
    pub(crate) reply_mode: ReplyMode,
    /// Set by `CLIENT NO-EVICT`. The connection is not evicted while it is idle.
    pub(crate) no_evict: bool,
    /// Set by `CLIENT TRACKING ON`.
    pub(crate) tracking: Option<Box<TrackingSettings>>,
    /// A follower normally forwards a transaction that writes to the leader, which puts its replies
    /// in the Raft log. This hint is set if the reads in the client's last such transaction had
    /// replies too large for that. The follower then first tries to run the next one itself.
    pub(crate) has_large_reads: bool,
    /// Whether the client may flush database 0. For commands that arrive over HTTP, this is only
    /// true if the token has the `admin` permission.
    pub(crate) may_flush_db0: bool,
    pub(crate) is_over_http: bool,
    /// The password from the last successful `AUTH`. `user` is the name of that token.
    pub(crate) token: Option<Box<[u8]>>,
    pub(crate) user: Box<str>,
    pub(crate) name: Box<str>,
    pub(crate) library: Box<str>,
    pub(crate) library_version: Box<str>,
}

/// Selects the connections that match all fields that are set.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct ClientFilter {
    /// The name of the connection's token.
    pub(crate) user: Option<Box<str>>,
    pub(crate) is_subscriber: Option<bool>,
    pub(crate) ids: Option<HashSet<i64>>,
    pub(crate) except_id: Option<u64>,
    pub(crate) address: Option<Box<str>>,
    /// The user as `CLIENT LIST` shows it, which is `default` for the root token or no token.
    pub(crate) listed_user: Option<Box<str>>,
    pub(crate) age_seconds_min: Option<u64>,
}

impl ClientFilter {
    /// A field of the filter that is not set matches every client.
    pub(super) fn matches(&self, client: &ClientSettings, subscribers: &HashSet<u64>) -> bool {
        self.user.as_ref().is_none_or(|user| client.user == *user)
            && self.is_subscriber.is_none_or(|wanted| subscribers.contains(&client.id) == wanted)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id.cast_signed()))
            && self.except_id != Some(client.id)
            && self.address.as_deref().is_none_or(|address| client.address() == address)
            && self.listed_user.as_deref().is_none_or(|user| client.listed_user() == user)
            && self.age_seconds_min.is_none_or(|age| client.age_seconds() >= age)
    }
}

/// The mode set by `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    Off,
    /// The number of replies that remain to be skipped.
    Skip(u8),
}

impl ClientSettings {
    pub(crate) fn new(id: u64, peer: Option<SocketAddr>, connected_at: Instant) -> Self {
        Self {
            id,
            peer,
            connected_at,
            activity: Arc::default(),
            closes_after_reply: false,
            database: DatabaseNumber::default(),
            version: RespVersion::default(),
            consistency: Consistency::default(),
            reply_mode: ReplyMode::On,
            no_evict: false,
            tracking: None,
            has_large_reads: false,
            may_flush_db0: true,
            is_over_http: false,
            token: None,
            user: Box::default(),
            name: Box::default(),
            library: Box::default(),
            library_version: Box::default(),
        }
    }

    /// Returns whether the next reply should be sent. In `Skip` mode, this also decrements the
    /// number of replies to skip.
    pub(crate) const fn should_send_reply(&mut self) -> bool {
        match self.reply_mode {
            ReplyMode::On => return true,
            ReplyMode::Off => {}
            ReplyMode::Skip(0 | 1) => self.reply_mode = ReplyMode::On,
            ReplyMode::Skip(remaining) => self.reply_mode = ReplyMode::Skip(remaining - 1),
        }
        false
    }

    /// Returns whether the client may cache the reply to its next command.
    #[inline]
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.tracks_reads())
    }

    /// Returns the ID under which the tracking table records the reads of the next command.
    pub(crate) fn id_for_tracked_reads(&self) -> Option<TrackerId> {
        if self.tracks_reads() { self.tracking.as_ref()?.id } else { None }
    }

    #[inline]
    pub(crate) fn skips_own_writes(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| tracking.options.skips_own_writes)
    }

    /// Returns the reply to `CLIENT GETREDIR`, which is -1 without tracking and 0 without a
    /// redirect.
    pub(crate) fn redirect_id(&self) -> i64 {
        let Some(tracking) = &self.tracking else { return -1 };
        tracking.options.redirect.as_ref().map_or(0, |redirect| redirect.id.cast_signed())
    }

    pub(crate) fn has_broken_redirect(&self) -> bool {
        self.tracking.is_some() && self.activity.outbox.is_redirect_broken()
    }

    fn flags(&self) -> String {
        let flags = [
            ('O', self.activity.is_monitor()),
            ('P', self.activity.is_subscriber()),
            ('x', self.activity.queued_commands().is_some()),
            ('b', self.activity.is_blocked()),
            ('t', self.tracking.is_some()),
            ('R', self.has_broken_redirect()),
            ('B', self.tracking.as_ref().is_some_and(|all| all.options.prefixes().is_some())),
            ('r', self.consistency == Consistency::Stale),
            ('e', self.no_evict),
        ];

        let set: String =
            flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect();
        if set.is_empty() { "N".to_owned() } else { set }
    }

    /// Returns this connection's line in the output of `CLIENT LIST`.
    pub(crate) fn info_line(&self, listener: SocketAddr) -> String {
        let Self { id, name, library, library_version, .. } = self;
        let (command, active_at) =
            self.activity.last_command().unwrap_or(("NULL", self.connected_at));
        let queued = self.activity.queued_commands().map_or(-1, i64::from);

        format!(
            "id={id} addr={} name={name} age={} idle={} flags={} db={} cmd={command} user={} \
             resp={} lib-name={library} lib-ver={library_version} sub={} psub={} ssub={} \
             laddr={listener} multi={queued} watch={} {CONSTANT_FIELDS} redir={}\n",
            self.address(),
            self.age_seconds(),
            active_at.elapsed().as_secs(),
            self.flags(),
            self.database.number(),
            self.listed_user(),
            self.version as u8,
            self.activity.subscriptions(SubscriptionKind::Channel),
            self.activity.subscriptions(SubscriptionKind::Pattern),
            self.activity.subscriptions(SubscriptionKind::ShardChannel),
            self.activity.watched_keys(),
            self.redirect_id(),
        )
    }

    pub(crate) fn age_seconds(&self) -> u64 {
        self.connected_at.elapsed().as_secs()
    }

    pub(crate) fn address(&self) -> String {
        self.peer.map(|peer| peer.to_string()).unwrap_or_default()
    }

    /// Returns the user name for `CLIENT LIST`. A connection without a token, or with the root
    /// token (whose name is `-`), appears as Redis's default user.
    pub(crate) fn listed_user(&self) -> &str {
        if matches!(&*self.user, "" | "-") { "default" } else { &self.user }
    }
}
