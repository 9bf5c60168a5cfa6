//! Tests for the encoding of errors between nodes.

use super::*;

fn encoded(error: &StoreError) -> Vec<u8> {
    let mut out = Vec::new();
    put_error(&mut out, error);
    out
}

fn decoded(bytes: &[u8]) -> StoreError {
    take_error(&mut BodyReader::new(&Bytes::copy_from_slice(bytes))).unwrap()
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
    for (error, old_encoding, reason) in [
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
        assert!(encoded(&error).starts_with(old_encoding), "{error}");
        let other = decoded(&[old_encoding, b"\x05newer"].concat());
        assert_eq!(
            (other.rejection_reason(), other.is_not_applied()),
            (reason, error.is_not_applied()),
            "{error}"
        );
    }
}
