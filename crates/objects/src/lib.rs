//! Object storage for archives. This crate exposes an S3 bucket or a local directory as an
//! [`ObjectStore`] and classifies its errors.
//!
//! It must not depend on the contents of an archive, and it must not read environment variables
//! itself.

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

/// Opens the object store at `location`. Object names are relative to the location's path. This
/// does not access the storage, so a server can start while the storage is unavailable.
///
/// An operation fails with `NotFound` if the location exists but the object does not. Every other
/// error is `Generic`, with a message for the operator as its source. See [`message`] and
/// [`error_kind`].
///
/// # Errors
/// Fails if a variable in `aws` is invalid.
pub fn open(
    location: &ArchiveLocation,
    aws: &AwsSettings,
) -> Result<Arc<dyn ObjectStore>, LocationError> {
    Ok(match &location.0 {
        LocationTarget::Directory(root) => Arc::new(directory::DirectoryStore::open(root)?),
        LocationTarget::Bucket { name, prefix } => Arc::new(s3::open(location, name, prefix, aws)?),
    })
}
