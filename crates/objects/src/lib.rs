//! Object storage: the places where an archive is kept, each as an [`ObjectStore`], and what their failures mean.
//!
//! Knows S3 and directories. Must not know what an archive holds, nor read the environment.

mod aws_settings;
mod directory;
mod failure;
mod location;
mod s3;

use std::sync::Arc;

use object_store::ObjectStore;

use crate::location::LocationTarget;

pub use aws_settings::AwsSettings;
pub use failure::{StorageErrorKind, error_kind, message};
pub use location::{ArchiveLocation, LocationError};

/// The objects at a place, named from its path on. It does not touch the place, so that a server can start while that is away.
///
/// An operation fails with `NotFound` where the place is there and the object is not. Every other error is `Generic`, and its source
/// is a sentence for the operator: see [`message`] and [`fault`].
///
/// # Errors
/// The variables can't be used.
pub fn open(
    location: &ArchiveLocation,
    access: &AwsSettings,
) -> Result<Arc<dyn ObjectStore>, LocationError> {
    Ok(match &location.0 {
        LocationTarget::Directory(root) => Arc::new(directory::DirectoryStore::open(root)?),
        LocationTarget::Bucket { name, prefix } => {
            Arc::new(s3::open(location, name, prefix, access)?)
        }
    })
}
