//! The wire format of a membership change that a node forwards to the leader.

use bytes::Bytes;
use kvstore_storage::MembershipChange;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};

use crate::raft_types::codec::{decode_utf8, encoded};

// The tags of the encoded changes. Each is followed by a node ID.
const ADD: u8 = 0;
const REMOVE: u8 = 1;
const TRANSFER_LEADERSHIP: u8 = 2;

pub(super) fn encode_change(change: &MembershipChange) -> Bytes {
    encoded(|out| match change {
        MembershipChange::Add { url, replaces } => {
            out.push(ADD);
            // The ID 0 means that no node is replaced.
            out.put_varint(replaces.unwrap_or(0));
            out.put_bytes(url.as_bytes());
        }
        MembershipChange::Remove { id } => {
            out.push(REMOVE);
            out.put_varint(*id);
        }
        MembershipChange::TransferLeadership { id } => {
            out.push(TRANSFER_LEADERSHIP);
            out.put_varint(*id);
        }
    })
}

pub(crate) fn decode_change(mut body: &[u8]) -> Result<MembershipChange, DecodeError> {
    let tag = body.take_u8()?;
    let id = body.take_varint()?;

    match tag {
        ADD => Ok(MembershipChange::Add {
            replaces: (id > 0).then_some(id),
            url: decode_utf8(body.take_bytes()?)?.to_owned(),
        }),
        REMOVE => Ok(MembershipChange::Remove { id }),
        TRANSFER_LEADERSHIP => Ok(MembershipChange::TransferLeadership { id }),
        _ => Err(DecodeError::OutOfRange),
    }
}
