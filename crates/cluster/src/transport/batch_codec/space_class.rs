//! The wire format of a batch's `SpaceClass`, which determines how little free disk space the
//! leader may have and still accept the batch.
//!
//! The class takes two bytes. The first is `FREES_SPACE` if the batch may use the space below the
//! free-space threshold. The second selects the class.
//!
//! ```text
//! bytes   class       writes
//! 1 0     Removal     pops and trims, whose items are not all deletes
//! 1 1     Reserve     writes that keep a worker of a job queue running
//! 1 2     Essential   writes whose rejection would lose a job or block the recovery
//! 0 0     implied     ordinary writes and plain deletes, which `SpaceClass::of` tells apart
//! ```

use kvstore_storage::SpaceClass;
use kvstore_types::{WriteBatch, encoding::Reader as _};

use crate::transport::value_codec::{BodyReader, DecodeResult};

const FREES_SPACE: u8 = 1;
const REMOVAL: u8 = 0;
const RESERVE: u8 = 1;
const ESSENTIAL: u8 = 2;
/// The two bytes that tell the leader to derive the class from the batch.
const IMPLIED_CLASS: [u8; 2] = [0, 0];

/// Appends the two bytes of the class.
pub(super) fn put_space_class(out: &mut Vec<u8>, class: SpaceClass, batch: &WriteBatch) {
    out.extend(match class {
        SpaceClass::Reserve => [FREES_SPACE, RESERVE],
        SpaceClass::Essential => [FREES_SPACE, ESSENTIAL],
        SpaceClass::Removal if !batch.only_deletes() => [FREES_SPACE, REMOVAL],
        _ => IMPLIED_CLASS,
    });
}

pub(super) fn take_space_class(
    body: &mut BodyReader<'_>,
    batch: &WriteBatch,
) -> DecodeResult<SpaceClass> {
    Ok(match body.rest.take_array()? {
        [FREES_SPACE, RESERVE] => SpaceClass::Reserve,
        [FREES_SPACE, ESSENTIAL] => SpaceClass::Essential,
        [FREES_SPACE, _] => SpaceClass::Removal,
        _ => SpaceClass::of(batch),
    })
}
