//! The compiled scripts of a node, keyed by the SHA-1 digest of their source.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8},
};

use bytes::Bytes;

use crate::{
    limits::{EVALUATED_SCRIPTS_MAX, LOADED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX},
    node::lru_cache::LruCache,
};

/// A compiled script.
#[derive(Debug)]
pub(crate) struct CompiledScript {
    pub(crate) sha: String,
    /// The source code, which a follower sends to a leader that does not know the script.
    pub(crate) source: Bytes,
    pub(crate) bytecode: Bytes,
    /// Whether the script's shebang line has the `no-writes` flag.
    pub(crate) is_read_only: bool,
    pub(crate) hints: RunHints,
}

/// What the recent runs of a script or a function suggest about where to run it next.
#[derive(Debug, Default)]
pub(crate) struct RunHints {
    /// Whether its last execution on this node called a command that depends on the node. A
    /// follower then runs it without asking the leader first.
    pub(crate) uses_node: AtomicBool,
    /// How many more times it runs directly on a blocking thread, because it recently failed to
    /// finish on an async worker.
    pub(crate) runs_on_thread: AtomicU8,
}

/// A client relies on the scripts that it has loaded, so those of `EVAL` never evict them.
pub(crate) struct ScriptCache {
    loaded: LruCache<String, Arc<CompiledScript>>,
    evaluated: LruCache<String, Arc<CompiledScript>>,
}

impl Default for ScriptCache {
    fn default() -> Self {
        Self {
            loaded: LruCache::new(LOADED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX),
            evaluated: LruCache::new(EVALUATED_SCRIPTS_MAX, SCRIPTS_BYTES_MAX),
        }
    }
}

impl ScriptCache {
    pub(crate) fn get(&mut self, sha: &String) -> Option<Arc<CompiledScript>> {
        self.loaded.get(sha).or_else(|| self.evaluated.get(sha))
    }

    pub(crate) fn insert_evaluated(&mut self, script: &Arc<CompiledScript>) {
        self.evaluated.insert(script.sha.clone(), Arc::clone(script), script.memory_bytes());
    }

    pub(crate) fn insert_loaded(&mut self, script: &Arc<CompiledScript>) {
        self.evaluated.remove(&script.sha);
        self.loaded.insert(script.sha.clone(), Arc::clone(script), script.memory_bytes());
    }

    pub(crate) fn clear(&mut self) {
        self.loaded.clear();
        self.evaluated.clear();
    }

    pub(crate) fn count(&self) -> usize {
        self.loaded.count() + self.evaluated.count()
    }

    pub(crate) const fn evictions(&self) -> u64 {
        self.loaded.evictions() + self.evaluated.evictions()
    }
}

impl CompiledScript {
    const fn memory_bytes(&self) -> usize {
        self.bytecode.len() + self.source.len()
    }
}
