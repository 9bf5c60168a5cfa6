//! Pins the bytes of the Raft messages, which nodes of earlier releases also send and expect.

use kvstore_types::{DecodeError, encoding::Writer as _};
use openraft::{
    EntryPayload,
    entry::RaftEntry as _,
    raft::{AppendEntriesRequest, AppendError, VoteRequest},
};

use super::*;
use crate::raft_types::{
    RaftLogEntry, RaftVote,
    codec::{encoded, put_log_id, put_vote},
    log_id,
};

#[test]
fn append_reply_takes_its_log_ids_from_the_request() {
    let previous = log_id(1, 4);
    let mut request = AppendEntriesRequest {
        vote: RaftVote::new_committed(2, 7),
        prev_log_id: Some(previous),
        entries: Vec::new(),
        leader_commit: None,
    };
    assert_eq!(decode_append_reply(&[0], &request), Ok(Ok(Some(previous))));
    request.entries.push(RaftLogEntry::new(log_id(2, 5), EntryPayload::Blank));
    for (bytes, reply) in [
        (&[0][..], Ok(Some(log_id(2, 5)))),
        (&[2], Err(AppendError::Conflict { log_id: previous, hint: None })),
        (&[3, 1, 9, 8], Err(AppendError::HigherVote(RaftVote::new(9, 8)))),
    ] {
        assert_eq!(encode_append_reply(&reply), bytes);
        assert_eq!(decode_append_reply(bytes, &request), Ok(reply));
    }
}

#[test]
fn transfer_is_attributed_only_to_the_leader_of_the_preceding_term() {
    let leader = RaftVote::new_committed(4, 1);
    let request = VoteRequest {
        vote: RaftVote::new(5, 2),
        last_log_id: Some(log_id(4, 9)),
        leadership_transfer_from: Some(leader),
    };
    let transfer = [1, 5, 2, 10, 4, 1, 0, 0];
    assert_eq!(encode_vote(&request, None), transfer[..]);
    assert_eq!(decode_vote(&transfer, Some(leader)), Ok((request, None)));
    let election = [1, 5, 2, 10, 4, 0, 0, 0];
    for (bytes, own_vote) in [
        (election, leader),
        (transfer, RaftVote::new(4, 1)),
        (transfer, RaftVote::new_committed(3, 1)),
        (transfer, RaftVote::new_committed(5, 3)),
    ] {
        let (request, _) = decode_vote(&bytes, Some(own_vote)).expect("valid");
        assert_eq!(request.leadership_transfer_from, None, "{own_vote}");
    }
}

#[test]
fn known_end_may_be_followed_by_more_fields_but_not_truncated() {
    let vote_start = [1, 5, 2, 10, 4, 0];
    let heartbeat_start = [2, 5, 2, 10, 4, 0, 0, 0];
    for (suffix, expected) in [
        (&[][..], Err(DecodeError::Truncated)),
        (&[0, 0], Ok(None)),
        (&[8, 3], Ok(Some(log_id(3, 7)))),
        (&[8, 3, 0xff], Ok(Some(log_id(3, 7)))),
        (&[8], Err(DecodeError::Truncated)),
    ] {
        let vote = [&vote_start[..], suffix].concat();
        assert_eq!(decode_vote(&vote, None).map(|(_, known_end)| known_end), expected);

        let headers = [&heartbeat_start[..], suffix].concat();
        let append = encoded(|out| out.put_bytes(&headers));
        assert_eq!(decode_append(&append).map(|(_, known_end)| known_end), expected);
    }
}

#[test]
fn append_whose_indexes_overflow_is_rejected() {
    let mut headers = Vec::new();
    put_vote(&mut headers, Some(&RaftVote::new_committed(2, 7)));
    put_log_id(&mut headers, Some(&log_id(1, u64::MAX - 1)));
    put_log_id(&mut headers, None);
    headers.put_varint(1);

    let append = encoded(|out| out.put_bytes(&headers));
    assert_eq!(decode_append(&append).err(), Some(DecodeError::OutOfRange));
}
