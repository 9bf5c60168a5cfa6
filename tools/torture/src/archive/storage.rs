//! The place of the archive under test, and its failures: a bucket behind a proxy, or a directory on a disk of its own.

use std::{collections::BTreeMap, ffi::OsString, time::Duration};

use anyhow::Result;
use kvstore_testkit::{Answer, Moto, StorageProxy, Treatment, wait_until};
use rand::Rng as _;

use crate::{
    filler::{Filler, Left},
    histories::random,
    mount::Disk,
};

/// The time within which the requests of a dead server have arrived.
const SETTLE_MAX: Duration = Duration::from_secs(60);

pub(super) enum Storage {
    Bucket { moto: Moto, name: String, proxy: StorageProxy },
    Directory { disk: Disk, filler: Filler },
}

/// How the storage behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    /// Every second request is lost, refused, cut or repeated. A directory has no such failures.
    Flaky,
    Away,
    Full,
}

impl Storage {
    pub(super) fn bucket() -> Result<Self> {
        // Most listings have several pages.
        let moto = Moto::start(50)?;
        Ok(Self::Bucket {
            name: moto.new_bucket()?,
            proxy: StorageProxy::start(moto.port())?,
            moto,
        })
    }

    pub(super) fn directory(disk: Disk) -> Result<Self> {
        std::fs::create_dir(disk.path.join("archive"))?;
        let filler = Filler::on(&disk.path)?;
        rustix::fs::syncfs(std::fs::File::open(&disk.path)?)?;
        Ok(Self::Directory { disk, filler })
    }

    pub(super) fn place(&self) -> OsString {
        match self {
            Self::Bucket { name, .. } => format!("s3://{name}/store").into(),
            Self::Directory { disk, .. } => disk.path.join("archive").into(),
        }
    }

    /// The variables of the server.
    pub(super) fn variables(&self) -> BTreeMap<&'static str, OsString> {
        match self {
            Self::Bucket { proxy, .. } => proxy.variables(),
            Self::Directory { .. } => BTreeMap::new(),
        }
    }

    /// The variables of another machine, whose link does not fail.
    pub(super) fn direct_variables(&self) -> BTreeMap<&'static str, OsString> {
        match self {
            Self::Bucket { moto, .. } => moto.variables(),
            Self::Directory { .. } => BTreeMap::new(),
        }
    }

    pub(super) async fn set(&self, condition: Condition) -> Result<()> {
        match (self, condition) {
            (Self::Bucket { proxy, .. }, Condition::Healthy) => proxy.treat_all(Treatment::Pass),
            (Self::Bucket { proxy, .. }, Condition::Flaky) => proxy.script(|_| flaky()),
            (Self::Bucket { proxy, .. }, Condition::Away) => {
                proxy.treat_all(Treatment::LoseRequest)
            }
            (Self::Bucket { proxy, .. }, Condition::Full) => {
                let is_write = |method: &str| matches!(method, "PUT" | "POST");
                proxy.script(move |request| {
                    if is_write(&request.method) {
                        Treatment::Answer(Answer::full())
                    } else {
                        Treatment::Pass
                    }
                });
            }
            (Self::Directory { filler, .. }, Condition::Healthy | Condition::Flaky) => {
                filler.give_back().await?
            }
            (Self::Directory { filler, .. }, Condition::Away | Condition::Full) => {
                filler.take(Left::Bytes(0)).await?
            }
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
                // Moving each entry away is atomic, so it cannot fail because of a concurrent upload.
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

    /// Waits until nothing that a dead server sent is on its way.
    pub(super) fn settle(&self) -> Result<()> {
        let Self::Bucket { proxy, .. } = self else { return Ok(()) };
        wait_until("the end of all requests", SETTLE_MAX, || Ok(proxy.is_idle()))
    }

    /// The disk that loses its power together with the server.
    pub(super) fn disk(&mut self) -> Option<&mut Disk> {
        match self {
            Self::Bucket { .. } => None,
            Self::Directory { disk, .. } => Some(disk),
        }
    }
}

fn flaky() -> Treatment {
    match rand::rng().random_range(0..10) {
        0 => Treatment::LoseRequest,
        1 => Treatment::LoseAnswer,
        2 => Treatment::CutAnswer,
        3 => Treatment::Answer(Answer::slow_down()),
        4 => Treatment::Repeat(random(0..3_000)),
        _ => Treatment::Pass,
    }
}
