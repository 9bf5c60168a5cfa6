//! Object storage: the places where an archive is kept, each as an [`ObjectStore`], and what their failures mean.
//!
//! Knows S3 and directories. Must not know what an archive holds, nor read the environment.

mod access;
mod directory;
mod failure;
mod place;
mod s3;

use std::sync::Arc;

use object_store::ObjectStore;

use crate::place::Location;

pub use access::Access;
pub use failure::{Fault, fault, message};
pub use place::{Place, PlaceError};

/// The objects at a place, named from its path on. It does not touch the place, so that a server can start while that is away.
///
/// An operation fails with `NotFound` where the place is there and the object is not. Every other error is `Generic`, and its source
/// is a sentence for the operator: see [`message`] and [`fault`].
///
/// # Errors
/// The variables can't be used.
pub fn open(place: &Place, access: &Access) -> Result<Arc<dyn ObjectStore>, PlaceError> {
    Ok(match &place.0 {
        Location::Directory(root) => Arc::new(directory::Directory::open(root)?),
        Location::Bucket { name, prefix } => Arc::new(s3::open(place, name, prefix, access)?),
    })
}
