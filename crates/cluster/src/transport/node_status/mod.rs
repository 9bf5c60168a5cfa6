//! Defines `NodeStatus`, a node's reply to a poll, which reports its identity, progress and health.
//! New fields must be appended to the end of the encoding (see `messages/mod.rs`).

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use kvstore_storage::{Position, StoreState};
use kvstore_types::{
    DecodeError, Timestamp,
    encoding::{Reader as _, Writer as _},
};

use crate::raft_types::{
    LogId,
    codec::{decode_utf8, put_log_id, put_position, take_log_id, take_position},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) id: u64,
    /// Whether the node is or has been a member of a cluster.
    pub(crate) is_member: bool,
    /// The number of entries that the node has applied.
    pub(crate) applied: u64,
    /// The node URLs that the node was configured with.
    pub(crate) configured_urls: Vec<String>,
    /// The node's cluster clock, if it is the leader.
    pub(crate) cluster_time: Option<Timestamp>,
    /// The number of the node's cluster, or 0 if it is not in one.
    pub(crate) cluster: u32,
    /// The members of that cluster, as far as the node knows.
    pub(crate) members: Vec<u64>,
    /// The node's version of the protocol between nodes.
    pub(crate) version: u8,
    pub(crate) state: StoreState,
    pub(crate) problem: Option<String>,
    pub(crate) eligibility: LeaderEligibility,
    pub(crate) term: u64,
    /// The node's system clock.
    pub(crate) wall: Timestamp,
    /// The revision and timestamp that the node's applied entries have reached. No node uses this, but
    /// it is part of the protocol.
    pub(crate) position: Position,
    /// The last committed entry that the node has on disk, if known.
    pub(crate) durable: Option<LogId>,
    pub(crate) peers: Vec<PeerReport>,
    /// How long a sync of the node's log takes.
    pub(crate) sync_delay: Duration,
    /// The node's free disk space.
    pub(crate) free_bytes: u64,
    /// The node's cache settings. Version 0.2.0 has no cache, and omits this field.
    pub(crate) cache_settings: Option<String>,
}

/// One node's view of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerReport {
    pub(crate) id: u64,
    pub(crate) url: String,
    pub(crate) is_reachable: bool,
    /// The reason why connecting to `url` fails.
    pub(crate) dial_error: Option<String>,
    /// The last committed entry that the member is known to have had on disk.
    pub(crate) durable: Option<LogId>,
}

/// How suitable a node is as the leader, from best to worst. The discriminants are part of the wire
/// format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaderEligibility {
    Eligible = 0,
    /// The node can append to its log, but clients cannot reach it or it rejects new data.
    Impaired = 30,
    /// The node's free space is below `RESERVE_FREE_BYTES_MIN`, so it rejects even the writes that
    /// keep queue workers running.
    BelowReserve = 40,
    /// The node's disk is full, stalled or corrupt, or the node is shutting down.
    CannotWrite = 60,
    /// The node was removed or has diverged.
    Excluded = 70,
}

impl NodeStatus {
    pub(crate) fn peer(&self, id: u64) -> Option<&PeerReport> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.id);
        out.push(u8::from(self.is_member));
        out.put_varint(self.applied);

        out.put_varint(self.configured_urls.len() as u64);
        for url in &self.configured_urls {
            out.put_bytes(url.as_bytes());
        }

        out.put_varint(self.cluster_time.map_or(0, |time| time.as_micros().cast_unsigned()));
        out.put_varint(self.cluster.into());
        out.put_varint(self.members.len() as u64);
        for id in &self.members {
            out.put_varint(*id);
        }

        out.put_varint(self.version.into());
        put_text(&mut out, Some(self.state.as_str()));
        put_text(&mut out, self.problem.as_deref());
        out.push(self.eligibility as u8);

        out.put_varint(self.term);
        out.put_time(self.wall);
        put_position(&mut out, self.position);
        put_log_id(&mut out, self.durable.as_ref());

        out.put_varint(self.peers.len() as u64);
        for peer in &self.peers {
            peer.encode(&mut out);
        }

        out.put_varint(u64::try_from(self.sync_delay.as_millis()).unwrap_or(u64::MAX));
        out.put_varint(self.free_bytes);
        put_text(&mut out, self.cache_settings.as_deref());
        out.into()
    }

    pub(crate) fn decode(mut body: &[u8]) -> Result<Self, DecodeError> {
        let body = &mut body;
        Ok(Self {
            id: body.take_varint()?,
            is_member: body.take_u8()? != 0,
            applied: body.take_varint()?,
            configured_urls: take_list(body, take_string)?,
            cluster_time: take_cluster_time(body)?,
            cluster: u32::try_from(body.take_varint()?).map_err(|_| DecodeError::OutOfRange)?,
            members: take_list(body, |body| body.take_varint())?,
            version: u8::try_from(body.take_varint()?).unwrap_or(u8::MAX),
            // A newer node may send a state that this version does not know.
            state: take_text(body)?
                .and_then(|name| StoreState::from_name(&name))
                .unwrap_or(StoreState::Unreachable),
            problem: take_text(body)?,
            eligibility: LeaderEligibility::from_byte(body.take_u8()?),
            term: body.take_varint()?,
            wall: body.take_time()?,
            position: take_position(body)?,
            durable: take_log_id(body)?,
            peers: take_list(body, PeerReport::decode)?,
            sync_delay: Duration::from_millis(body.take_varint()?),
            free_bytes: body.take_varint()?,
            cache_settings: if body.is_empty() { None } else { take_text(body)? },
        })
    }
}

impl PeerReport {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.id);
        put_text(out, Some(&self.url));
        out.push(u8::from(self.is_reachable));
        put_text(out, self.dial_error.as_deref());
        put_log_id(out, self.durable.as_ref());
    }

    fn decode(body: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            id: body.take_varint()?,
            url: take_string(body)?,
            is_reachable: body.take_u8()? != 0,
            dial_error: take_text(body)?,
            durable: take_log_id(body)?,
        })
    }
}

impl LeaderEligibility {
    /// Rounds an unknown value up to the next worse level that this version knows.
    const fn from_byte(byte: u8) -> Self {
        match byte {
            0 => Self::Eligible,
            1..=30 => Self::Impaired,
            31..=40 => Self::BelowReserve,
            41..=60 => Self::CannotWrite,
            _ => Self::Excluded,
        }
    }
}

/// Appends an optional text. `None` is encoded as an empty string.
fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    out.put_bytes(text.unwrap_or_default().as_bytes());
}

fn take_text(body: &mut &[u8]) -> Result<Option<String>, DecodeError> {
    let text = take_string(body)?;
    Ok(if text.is_empty() { None } else { Some(text) })
}

fn take_string(body: &mut &[u8]) -> Result<String, DecodeError> {
    Ok(decode_utf8(body.take_bytes()?)?.to_owned())
}

/// Reads the cluster time, for which a node that is not the leader sends 0.
fn take_cluster_time(body: &mut &[u8]) -> Result<Option<Timestamp>, DecodeError> {
    let micros = body.take_varint()?.cast_signed();
    Ok((micros > 0).then(|| Timestamp::from_micros(micros)))
}

/// Reads a count, followed by that many items.
fn take_list<T>(
    body: &mut &[u8],
    take_item: impl Fn(&mut &[u8]) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = body.take_varint()?;
    (0..count).map(|_| take_item(body)).collect()
}
