//! Tests for the encoding of batches and errors between nodes.

use kvstore_storage::{RejectionReason, StoreError};

use super::{
    error::{put_error, take_error},
    *,
};

fn encoded(error: &StoreError) -> Vec<u8> {
    let mut out = Vec::new();
    put_error(&mut out, error);
    out
}

fn decoded(bytes: &[u8]) -> StoreError {
    take_error(&mut BodyReader::new(&Bytes::copy_from_slice(bytes))).unwrap()
}

#[test]
fn class_request_count_and_recreated_items_round_trip() {
    let mutation = Mutation::Put { value: "v".into(), ttl: None };
    let item = Item { key: kvstore_types::Key::new("k").unwrap(), mutation, condition: None };
    let batch = WriteBatch::one(item, None);
    for class in
        [SpaceClass::Ordinary, SpaceClass::Removal, SpaceClass::Reserve, SpaceClass::Essential]
    {
        let merged = batch.clone().with_request_count(100);
        let body = encode_batch(&merged, class);
        assert_eq!(decode_batch(&body), Ok((merged, class)));
        let recreating = batch.clone().with_recreated(vec![0]);
        assert_eq!(decode_batch(&encode_batch(&recreating, class)), Ok((recreating, class)));
        assert_eq!(decode_batch(&body.slice(..body.len() - 1)), Err(DecodeError::Truncated));
    }
}

#[test]
fn every_rejection_reason_round_trips() {
    for &reason in RejectionReason::ALL {
        for error in [reason.into(), reason.caused_by("why")] {
            assert_eq!(decoded(&encoded(&error)).rejection_reason(), Some(reason));
        }
        let unknown = reason.outcome_unknown("why");
        assert_eq!(decoded(&encoded(&unknown)).to_string(), unknown.to_string());
    }
}

#[test]
fn unknown_reason_code_preserves_write_outcome() {
    for (error, start, reason) in [
        (RejectionReason::NoMajority.outcome_unknown("x"), &b"\x00\x00\x01x"[..], None),
        (RejectionReason::WriteStalled.into(), b"\x01\x00\x00", Some(RejectionReason::Unspecified)),
        (RejectionReason::NoMajority.into(), b"\x02\x00\x00", Some(RejectionReason::Unspecified)),
        (
            RejectionReason::DiskFull.caused_by("x"),
            b"\x06\x00\x01x",
            Some(RejectionReason::DiskFull),
        ),
        (RejectionReason::DataDamaged.into(), b"\x07\x00\x00", Some(RejectionReason::DataDamaged)),
    ] {
        assert!(encoded(&error).starts_with(start), "{error}");
        let other = decoded(&[start, b"\x05newer"].concat());
        assert_eq!(
            (other.rejection_reason(), other.is_not_applied()),
            (reason, error.is_not_applied()),
            "{error}"
        );
    }
}
