//! What a node says of itself to the others, and what each of them said last.

use std::{collections::HashMap, time::Instant};

use bytes::Bytes;
use kvstore_types::{
    DecodeError, Timestamp,
    encoding::{Reader as _, Writer as _},
};
use parking_lot::Mutex;

use super::{codec::text, messages::FIRST_VERSION};

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Introduction {
    pub(super) id: u64,
    /// It is, or was, a part of a cluster.
    pub(super) is_member: bool,
    /// How many entries it has applied.
    pub(super) applied: u64,
    /// The nodes that it was given.
    pub(super) nodes: Vec<String>,
    /// Store time, if it leads.
    pub(super) time: Option<Timestamp>,
    /// The number of its cluster; 0 where it is in none.
    pub(super) cluster: u32,
    /// The members of that cluster, as far as it knows.
    pub(super) members: Vec<u64>,
    /// Its version of the messages.
    pub(super) version: u32,
    /// The members that it can't dial, each with the cause.
    pub(super) dial_errors: Vec<(u64, String)>,
}

impl Introduction {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.id);
        out.push(u8::from(self.is_member));
        out.put_varint(self.applied);
        out.put_varint(self.nodes.len() as u64);
        self.nodes.iter().for_each(|url| out.put_bytes(url.as_bytes()));
        out.put_varint(self.time.map_or(0, |time| time.as_micros().cast_unsigned()));
        out.put_varint(self.cluster.into());
        out.put_varint(self.members.len() as u64);
        self.members.iter().for_each(|id| out.put_varint(*id));
        out.put_varint(self.version.into());
        out.put_varint(self.dial_errors.len() as u64);
        for (id, cause) in &self.dial_errors {
            out.put_varint(*id);
            out.put_bytes(cause.as_bytes());
        }
        out.into()
    }

    pub(super) fn decode(mut body: &[u8]) -> Result<Self, DecodeError> {
        let body = &mut body;
        let (id, is_member, applied) = (body.take_varint()?, body.take_u8()? != 0, body.take_varint()?);
        let nodes = (0..body.take_varint()?).map(|_| Ok(text(body.take_bytes()?)?.to_owned()));
        let nodes = nodes.collect::<Result<_, DecodeError>>()?;
        let time = body.take_varint()?.cast_signed();
        let time = (time > 0).then_some(Timestamp::from_micros(time));
        let cluster = u32::try_from(body.take_varint()?).map_err(|_| DecodeError::OutOfRange)?;
        let members = (0..body.take_varint()?).map(|_| body.take_varint()).collect::<Result<_, _>>()?;
        let version = if body.is_empty() { FIRST_VERSION } else { u32::try_from(body.take_varint()?).unwrap_or(u32::MAX) };
        let count = if version > FIRST_VERSION { body.take_varint()? } else { 0 };
        let dial_errors = (0..count).map(|_| Ok((body.take_varint()?, text(body.take_bytes()?)?.to_owned())));
        let dial_errors = dial_errors.collect::<Result<_, DecodeError>>()?;
        Ok(Self { id, is_member, applied, nodes, time, cluster, members, version, dial_errors })
    }
}

/// When a node last answered, and how far it was.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    pub(super) at: Instant,
    pub(super) applied: u64,
}

/// Why a node is not in one cluster with the others.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Exclusion {
    #[error(
        "this node was removed from its cluster; to have it back, start it with an empty data directory, and run `kvstore cluster add` at another one"
    )]
    Removed,
    #[error(
        "the node at {0} is a part of another cluster, begun by `kvstore cluster init` or `recover`: stop the nodes of the one that is not to go on"
    )]
    AnotherCluster(String),
}

/// The last answer of each node.
#[derive(Default)]
pub(super) struct Contacts {
    pub(super) last: Mutex<HashMap<u64, Contact>>,
    /// How far the clock of this machine is ahead of the leader's time, in microseconds, once that is known.
    pub(super) clock_ahead: Mutex<Option<i64>>,
    /// What keeps the first formation of the cluster.
    pub(super) awaited: Mutex<Option<String>>,
    /// Why this node can't be a part of the cluster, if the others say so.
    pub(super) exclusion: Mutex<Option<Exclusion>>,
}

impl Contacts {
    pub(super) fn has_heard_the_time(&self) -> bool {
        self.clock_ahead.lock().is_some()
    }
}
