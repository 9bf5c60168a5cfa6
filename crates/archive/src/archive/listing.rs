//! Lists the objects of an archive.
//!
//! Each store has its own prefix for its log objects, snapshot manifests and gap markers. The data
//! files of all snapshots share `files/`, and are named after their hashes.

use std::{collections::HashMap, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _};
use kvstore_types::Timestamp;
use object_store::{ObjectMeta, path::Path};

use super::{ArchiveHandle, MARKER, count_request};
use crate::{
    error::ArchiveError,
    limits::LOG_TAIL_OBJECTS_MAX,
    manifest::{CLAIM_SUFFIX, FILES, ManifestFile, is_hash},
    merge::push_merging,
    object::{ArchiveObject, LOG, ParsedPath, is_store, log_offset},
};

/// The contents of `files/`.
#[derive(Debug, Default)]
pub(crate) struct StoredFiles {
    pub(crate) by_hash: HashMap<String, StoredFile>,
    /// The path and upload time of each claim. A claim is an object that lists files that kvstore
    /// uploaded (see `claim.rs`).
    pub(crate) claims: Vec<(String, Timestamp)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredFile {
    pub(crate) bytes: u64,
    pub(crate) written: Timestamp,
}

impl StoredFiles {
    /// Checks that a file from a manifest exists and has the expected size.
    pub(crate) fn verify(&self, file: &ManifestFile) -> Result<(), ArchiveError> {
        match self.by_hash.get(&file.blake3).map(|stored| stored.bytes) {
            None => Err(ArchiveError::Missing(file.label())),
            Some(bytes) if bytes != file.bytes => Err(ArchiveError::corrupt(
                &file.label(),
                &format!("its size is {bytes} bytes instead of {}", file.bytes),
            )),
            Some(_) => Ok(()),
        }
    }
}

/// The top level of an archive location.
pub(crate) struct TopLevel {
    pub(crate) has_marker: bool,
    pub(crate) stores: Vec<String>,
}

impl ArchiveHandle {
    /// Lists all objects except those in `files/`. Skips prefixes that do not belong to a store.
    pub(crate) async fn list(&self) -> Result<Vec<ArchiveObject>, ArchiveError> {
        self.read_with_retries("list", || self.list_once(Vec::push)).await
    }

    /// Like [`list`](Self::list), but merges consecutive log objects so that a large archive needs
    /// little memory. A [merged object](crate::merge) exists only in the listing, so it cannot be
    /// downloaded.
    pub(crate) async fn list_merged(&self) -> Result<Vec<ArchiveObject>, ArchiveError> {
        self.read_with_retries("list", || self.list_once(push_merging)).await
    }

    /// Lists the objects of every store without retrying. `push` appends an object to the result.
    async fn list_once(
        &self,
        push: fn(&mut Vec<ArchiveObject>, ArchiveObject),
    ) -> Result<Vec<ArchiveObject>, ArchiveError> {
        let top_level = self.objects.list_with_delimiter(None).await?;

        let mut objects = Vec::new();
        for prefix in top_level.common_prefixes.iter().filter(|prefix| is_store(prefix.as_ref())) {
            count_request("list");
            let store = Arc::from(prefix.as_ref());
            let mut listing = self.objects.list(Some(prefix));

            while let Some(meta) = listing.try_next().await? {
                if let Some(object) = parse(&store, prefix, &meta)? {
                    push(&mut objects, object);
                }
            }
        }

        Ok(objects)
    }

    /// Lists the first page of a store's log objects that start at `first_record` or later.
    pub(crate) async fn list_log_from(
        &self,
        store: &Arc<str>,
        first_record: u64,
    ) -> Result<Vec<ArchiveObject>, ArchiveError> {
        count_request("list");

        let prefix = Path::from(&**store);
        let offset = Path::from(log_offset(store, first_record));
        let log_prefix = Path::from(format!("{store}/{LOG}"));
        let listing = self.objects.list_with_offset(Some(&log_prefix), &offset);

        listing
            .take(LOG_TAIL_OBJECTS_MAX)
            .err_into()
            .try_filter_map(|meta| std::future::ready(parse(store, &prefix, &meta)))
            .try_collect()
            .await
    }

    pub(crate) async fn list_top_level(&self) -> Result<TopLevel, ArchiveError> {
        count_request("list");
        let listing = self.objects.list_with_delimiter(None).await?;

        let has_marker = listing.objects.iter().any(|object| object.location.as_ref() == MARKER);
        let prefixes = listing.common_prefixes.iter().map(ToString::to_string);
        let stores = prefixes.filter(|prefix| is_store(prefix)).collect();
        Ok(TopLevel { has_marker, stores })
    }

    /// Returns whether `files/` contains an object whose name is a content hash.
    pub(crate) async fn has_files(&self) -> Result<bool, ArchiveError> {
        count_request("list");
        let prefix = Path::from(FILES);
        let listing = self.objects.list(Some(&prefix));

        let has_hash =
            listing.try_any(|meta| std::future::ready(is_hash(relative_name(&prefix, &meta))));
        Ok(has_hash.await?)
    }

    pub(crate) async fn list_files(&self) -> Result<StoredFiles, ArchiveError> {
        self.read_with_retries("list", || self.list_files_once()).await
    }

    async fn list_files_once(&self) -> Result<StoredFiles, ArchiveError> {
        let prefix = Path::from(FILES);
        let mut listing = self.objects.list(Some(&prefix));

        let mut files = StoredFiles::default();
        while let Some(meta) = listing.try_next().await? {
            let name = relative_name(&prefix, &meta);
            if is_hash(name) {
                let file = StoredFile { bytes: meta.size, written: last_modified(&meta) };
                files.by_hash.insert(name.to_owned(), file);
            } else if name.strip_suffix(CLAIM_SUFFIX).is_some_and(is_hash) {
                files.claims.push((meta.location.to_string(), last_modified(&meta)));
            }
        }

        Ok(files)
    }
}

/// Parses an object under the prefix of a store. Returns `None` for an object that kvstore did not
/// write.
fn parse(
    store: &Arc<str>,
    prefix: &Path,
    meta: &ObjectMeta,
) -> Result<Option<ArchiveObject>, ArchiveError> {
    match ArchiveObject::parse(store, relative_name(prefix, meta)) {
        ParsedPath::Object(object) => {
            Ok(Some(ArchiveObject { written: last_modified(meta), bytes: meta.size, ..object }))
        }
        ParsedPath::Unparsable => Err(ArchiveError::UnsupportedFormat(meta.location.to_string())),
        ParsedPath::Foreign => Ok(None),
    }
}

/// Returns the part of an object's path after `prefix`. An object whose path is the prefix itself
/// has an empty name, so it is ignored like any other object that kvstore did not write.
fn relative_name<'a>(prefix: &Path, meta: &'a ObjectMeta) -> &'a str {
    let name_start = prefix.as_ref().len() + "/".len();
    meta.location.as_ref().get(name_start..).unwrap_or_default()
}

fn last_modified(meta: &ObjectMeta) -> Timestamp {
    Timestamp::from_micros(meta.last_modified.timestamp_micros())
}
