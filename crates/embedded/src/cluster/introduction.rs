//! `Introduction`: a node's answer to a poll, with its identity, progress and health. It grows at its end (`messages.rs`).

use bytes::Bytes;
use kvstore_storage::{Position, StoreState};
use kvstore_types::{
    DecodeError, Timestamp,
    encoding::{Reader as _, Writer as _},
};

use super::{
    codec::{put_log_id, put_position, take_log_id, take_position, text},
    messages::FIRST_VERSION,
    raft_types::LogId,
};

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
    /// `None` of the first version.
    pub(super) report: Option<NodeReport>,
}

/// What version 2 adds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeReport {
    pub(super) state: StoreState,
    pub(super) problem: Option<String>,
    pub(super) fitness: Fitness,
    pub(super) term: u64,
    /// The clock of its machine.
    pub(super) wall: Timestamp,
    /// Its position after the applied entries.
    pub(super) position: Position,
    /// The last committed entry that it has on disk, if it can tell.
    pub(super) durable: Option<LogId>,
    pub(super) peers: Vec<PeerReport>,
}

/// What a node knows of another member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PeerReport {
    pub(super) id: u64,
    pub(super) url: String,
    pub(super) is_reachable: bool,
    /// Why it can't be dialled at that URL.
    pub(super) dial_error: Option<String>,
    /// The last committed entry that it is known to have had on disk.
    pub(super) durable: Option<LogId>,
}

/// How well a node can lead, best first. The numbers go over the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Sound = 0,
    /// No other node can dial it, so clients probably can't either.
    Undialled = 10,
    SlowDisk = 20,
    /// It takes deletes alone.
    LowDisk = 30,
    FullDisk = 40,
    Damaged = 50,
    /// It starts or stops, or its data is in doubt.
    Unsettled = 60,
    /// It takes no part in Raft.
    Excluded = 70,
}

impl Fitness {
    /// A number of a later version counts as the next worse one.
    fn of(number: u8) -> Self {
        let known = [Self::Sound, Self::Undialled, Self::SlowDisk, Self::LowDisk, Self::FullDisk, Self::Damaged, Self::Unsettled];
        known.into_iter().find(|fitness| *fitness as u8 >= number).unwrap_or(Self::Excluded)
    }
}

fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    out.put_bytes(text.unwrap_or_default().as_bytes());
}

fn take_text(body: &mut &[u8]) -> Result<Option<String>, DecodeError> {
    Ok(Some(text(body.take_bytes()?)?.to_owned()).filter(|text| !text.is_empty()))
}

impl Introduction {
    /// A node of the first version counts as sound.
    pub(super) fn fitness(&self) -> Fitness {
        self.report.as_ref().map_or(Fitness::Sound, |report| report.fitness)
    }

    /// What it knows of the other members.
    pub(super) fn peers(&self) -> impl Iterator<Item = &PeerReport> {
        self.report.iter().flat_map(|report| &report.peers)
    }

    pub(super) fn peer(&self, id: u64) -> Option<&PeerReport> {
        self.peers().find(|peer| peer.id == id)
    }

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
        if let Some(report) = &self.report {
            out.put_varint(self.version.into());
            report.encode(&mut out);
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
        let (version, report) = if body.is_empty() {
            (FIRST_VERSION, None)
        } else {
            (u32::try_from(body.take_varint()?).unwrap_or(u32::MAX), Some(NodeReport::decode(body)?))
        };
        Ok(Self { id, is_member, applied, nodes, time, cluster, members, version, report })
    }
}

impl NodeReport {
    fn encode(&self, out: &mut Vec<u8>) {
        put_text(out, Some(self.state.as_str()));
        put_text(out, self.problem.as_deref());
        out.push(self.fitness as u8);
        out.put_varint(self.term);
        out.put_time(self.wall);
        put_position(out, self.position);
        put_log_id(out, self.durable.as_ref());
        out.put_varint(self.peers.len() as u64);
        for peer in &self.peers {
            out.put_varint(peer.id);
            put_text(out, Some(&peer.url));
            out.push(u8::from(peer.is_reachable));
            put_text(out, peer.dial_error.as_deref());
            put_log_id(out, peer.durable.as_ref());
        }
    }

    fn decode(body: &mut &[u8]) -> Result<Self, DecodeError> {
        let state = take_text(body)?.and_then(|name| StoreState::named(&name)).unwrap_or(StoreState::Unreachable);
        let (problem, fitness, term, wall) = (take_text(body)?, Fitness::of(body.take_u8()?), body.take_varint()?, body.take_time()?);
        let position = take_position(body)?;
        let durable = take_log_id(body)?;
        let peers = (0..body.take_varint()?).map(|_| {
            let (id, url, is_reachable) = (body.take_varint()?, take_text(body)?.unwrap_or_default(), body.take_u8()? != 0);
            Ok(PeerReport { id, url, is_reachable, dial_error: take_text(body)?, durable: take_log_id(body)? })
        });
        Ok(Self { state, problem, fitness, term, wall, position, durable, peers: peers.collect::<Result<_, DecodeError>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{messages::VERSION, raft_types::log_id};

    #[test]
    fn an_introduction_grows_at_its_end_alone() {
        let first = Introduction::decode(b"\x07\x01\x09\x01\x02n1\x00\x05\x02\x07\x08").expect("as the first version writes it");
        assert_eq!((first.id, first.applied, first.cluster, &first.members[..]), (7, 9, 5, &[7, 8][..]));
        assert_eq!((first.version, first.fitness()), (FIRST_VERSION, Fitness::Sound));
        let peer =
            PeerReport { id: 8, url: "n2".into(), is_reachable: true, dial_error: Some("refused".into()), durable: Some(log_id(2, 3)) };
        let report = NodeReport {
            state: StoreState::DiskFull,
            problem: Some("full".into()),
            fitness: Fitness::LowDisk,
            term: 2,
            wall: Timestamp::from_micros(1),
            position: Position::default(),
            durable: None,
            peers: vec![peer],
        };
        let present = Introduction { version: VERSION, report: Some(report), ..first.clone() };
        assert!(present.encode().starts_with(&first.encode()));
        assert_eq!(Introduction::decode(&[&present.encode()[..], b"of a later version"].concat()), Ok(present));
    }
}
