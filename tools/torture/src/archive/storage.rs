//! The storage that holds the archive under test, with fault injection. It is either a bucket
//! behind a proxy or a directory on a dedicated disk.

use std::{collections::BTreeMap, ffi::OsString, time::Duration};

use anyhow::Result;
use kvstore_testkit::{MockResponse, Moto, ProxyAction, StorageProxy, wait_until};
use rand::RngExt as _;

use crate::random;
use crate::{
    filler::{DiskFiller, FreeSpace},
    histories::random_duration,
    mount::LoopDisk,
};

/// How long to wait for the in-flight requests of a terminated server to finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum ArchiveStorage {
    Bucket { moto: Moto, name: String, proxy: StorageProxy },
    Directory { disk: LoopDisk, filler: DiskFiller },
}

/// The simulated condition of the storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StorageCondition {
    Healthy,
    /// Half of the requests are dropped, rejected, truncated or duplicated. This condition has no
    /// effect on a directory.
    Flaky,
    Unavailable,
    Full,
}

impl ArchiveStorage {
    pub(super) fn bucket() -> Result<Self> {
        // Use a small page size so that most listings span several pages.
        let moto = Moto::start(50)?;
        Ok(Self::Bucket {
            name: moto.new_bucket()?,
            proxy: StorageProxy::start(moto.port())?,
            moto,
        })
    }

    pub(super) fn directory(disk: LoopDisk) -> Result<Self> {
        std::fs::create_dir(disk.path.join("archive"))?;
        let filler = DiskFiller::new(&disk.path)?;
        rustix::fs::syncfs(std::fs::File::open(&disk.path)?)?;
        Ok(Self::Directory { disk, filler })
    }

    pub(super) fn location(&self) -> OsString {
        match self {
            Self::Bucket { name, .. } => format!("s3://{name}/store").into(),
            Self::Directory { disk, .. } => disk.path.join("archive").into(),
        }
    }

    /// Returns the environment variables for the server under test.
    pub(super) fn variables(&self) -> BTreeMap<&'static str, OsString> {
        match self {
            Self::Bucket { proxy, .. } => proxy.variables(),
            Self::Directory { .. } => BTreeMap::new(),
        }
    }

    /// Returns the environment variables for the second machine, which bypasses the faulty proxy.
    pub(super) fn direct_variables(&self) -> BTreeMap<&'static str, OsString> {
        match self {
            Self::Bucket { moto, .. } => moto.variables(),
            Self::Directory { .. } => BTreeMap::new(),
        }
    }

    pub(super) async fn set_condition(&self, condition: StorageCondition) -> Result<()> {
        match (self, condition) {
            (Self::Bucket { proxy, .. }, StorageCondition::Healthy) => {
                proxy.apply_to_all(ProxyAction::Pass)
            }
            (Self::Bucket { proxy, .. }, StorageCondition::Flaky) => {
                proxy.script(|_| random_flaky_action())
            }
            (Self::Bucket { proxy, .. }, StorageCondition::Unavailable) => {
                proxy.apply_to_all(ProxyAction::DropRequest)
            }
            (Self::Bucket { proxy, .. }, StorageCondition::Full) => {
                let is_write = |method: &str| matches!(method, "PUT" | "POST");
                proxy.script(move |request| {
                    if is_write(&request.method) {
                        ProxyAction::Respond(MockResponse::full())
                    } else {
                        ProxyAction::Pass
                    }
                });
            }
            (
                Self::Directory { filler, .. },
                StorageCondition::Healthy | StorageCondition::Flaky,
            ) => filler.release().await?,
            (
                Self::Directory { filler, .. },
                StorageCondition::Unavailable | StorageCondition::Full,
            ) => filler.fill(FreeSpace::Bytes(0)).await?,
        }
        Ok(())
    }

    /// Deletes every object, as a lifecycle rule or a mistaken command would.
    pub(super) fn empty(&self) -> Result<()> {
        match self {
            Self::Bucket { moto, name, .. } => {
                moto.names(name)?.iter().try_for_each(|object| moto.delete(name, object))
            }
            Self::Directory { disk, .. } => {
                // Moving each entry away is atomic, so it cannot fail because of a concurrent
                // upload.
                let trash = tempfile::tempdir_in(&disk.path)?;
                for entry in std::fs::read_dir(disk.path.join("archive"))? {
                    let entry = entry?;
                    if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                        std::fs::rename(entry.path(), trash.path().join(entry.file_name()))?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Waits until no request from a terminated server is still in flight.
    pub(super) fn wait_until_idle(&self) -> Result<()> {
        let Self::Bucket { proxy, .. } = self else { return Ok(()) };
        wait_until("all requests to finish", DRAIN_TIMEOUT, || Ok(proxy.is_idle()))
    }

    /// Returns the disk that loses power together with the server, if there is one.
    pub(super) fn disk(&mut self) -> Option<&mut LoopDisk> {
        match self {
            Self::Bucket { .. } => None,
            Self::Directory { disk, .. } => Some(disk),
        }
    }
}

fn random_flaky_action() -> ProxyAction {
    match random::rng().random_range(0..10) {
        0 => ProxyAction::DropRequest,
        1 => ProxyAction::DropResponse,
        2 => ProxyAction::TruncateResponse,
        3 => ProxyAction::Respond(MockResponse::slow_down()),
        4 => ProxyAction::Duplicate(random_duration(0..3_000)),
        _ => ProxyAction::Pass,
    }
}
