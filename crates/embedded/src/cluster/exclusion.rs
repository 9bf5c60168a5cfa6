//! `Exclusion`: why a node is not in one cluster with the others. A verdict on its data is kept in the file `EXCLUDED` (its id, then the reason),
//! since the nodes that had the evidence may be down at its next start.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use kvstore_storage::Reason;
use parking_lot::Mutex;

use super::introduction::Introduction;
use crate::disk::small_files::write_atomically;

const FILE: &str = "EXCLUDED";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Cause {
    #[error(
        "this node was removed from its cluster; to have it back, start it with an empty data directory, and run `kvstore cluster add` at another one"
    )]
    Removed,
    #[error(
        "the node at {0} is a part of another cluster, begun by `kvstore cluster init` or `recover`: stop the nodes of the one that is not to go on"
    )]
    AnotherCluster(String),
    #[error("{0}")]
    UnsoundData(String),
}

pub(super) struct Exclusion {
    cause: Mutex<Option<Cause>>,
    file: PathBuf,
    id: u64,
}

impl Exclusion {
    /// Reads the verdict on the node with this id in a data directory. One on an earlier id, from before `recover`, does not count.
    pub(super) fn open(root: &Path, id: u64) -> Self {
        let file = root.join(FILE);
        let text = fs::read_to_string(&file).unwrap_or_default();
        let exclusion = Self { cause: Mutex::default(), file, id };
        exclusion.set(text.strip_prefix(&format!("{id:016x}\n")).map(|reason| Cause::UnsoundData(reason.trim_end().to_owned())));
        exclusion
    }

    pub(super) fn reason(&self) -> Option<String> {
        self.cause.lock().as_ref().map(Cause::to_string)
    }

    /// The refusal for clients, where the node must not serve.
    pub(super) fn refusal(&self) -> Option<Reason> {
        match *self.cause.lock() {
            Some(Cause::Removed) => Some(Reason::NodeRemoved),
            Some(Cause::UnsoundData(_)) => Some(Reason::NodeBehind),
            Some(Cause::AnotherCluster(_)) | None => None,
        }
    }

    pub(super) fn keeps_out(&self) -> bool {
        self.refusal().is_some()
    }

    /// Whether the node must neither vote nor acknowledge entries.
    pub(super) fn has_unsound_data(&self) -> bool {
        matches!(*self.cause.lock(), Some(Cause::UnsoundData(_)))
    }

    /// Keeps the node out until it is replaced.
    pub(super) fn condemn(&self, finding: &str) {
        let reason = format!(
            "{finding}. It neither serves nor votes. If the other nodes serve: stop it, move its data directory away, start it empty, and run \
             `kvstore cluster replace {:016x} URL`. If they lack a majority for good, run `kvstore cluster recover` at one of them",
            self.id
        );
        let (file, text) = (self.file.clone(), format!("{:016x}\n{reason}\n", self.id));
        if self.keep_out(reason) {
            // Without the file the next start is judged again.
            tokio::task::spawn_blocking(move || write_atomically(&file, &text));
        }
    }

    /// Keeps the node out until its next start, for a reason that says what comes next. Says whether it took part until now.
    pub(super) fn keep_out(&self, reason: String) -> bool {
        self.set(Some(Cause::UnsoundData(reason)))
    }

    /// Finds out whether the cluster goes on without this node: it was removed, or the others began a new cluster. `occupants` has the URL of each
    /// other member, and the answer of the node that is there.
    pub(super) fn note_membership(&self, cluster: u32, occupants: &[(String, Option<Arc<Introduction>>)]) {
        let answers = || occupants.iter().filter_map(|(url, answer)| Some((url, answer.as_ref()?)));
        let excluding = answers().filter(|(_, answer)| !answer.members.is_empty() && !answer.members.contains(&self.id)).count();
        self.set(match answers().find(|(_, answer)| cluster != 0 && answer.cluster != 0 && answer.cluster != cluster) {
            Some((url, _)) => Some(Cause::AnotherCluster(url.clone())),
            None => (excluding > occupants.len() / 2).then_some(Cause::Removed),
        });
    }

    /// Says whether that was a change. A verdict on the data stays.
    fn set(&self, cause: Option<Cause>) -> bool {
        let mut known = self.cause.lock();
        if *known == cause || matches!(*known, Some(Cause::UnsoundData(_))) {
            return false;
        }
        if let Some(reason) = &cause {
            tracing::error!(%reason, "this node is not in one cluster with the others");
        }
        *known = cause;
        true
    }
}
