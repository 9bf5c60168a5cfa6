//! Keeps recently run scripts as Lua functions, because loading a large script takes about as long
//! as running it. A function can be reused because its environment is read-only.

use foldhash::HashMap;
use mlua::Function;

use crate::limits::LOADED_SCRIPTS_BYTES_MAX;

/// Even a tiny function needs some memory, so each loaded script counts as at least this size.
const LOADED_SCRIPT_BYTES_MIN: usize = LOADED_SCRIPTS_BYTES_MAX / 64;

/// The recently run scripts.
#[derive(Default)]
pub(super) struct LoadedScripts {
    /// The functions, keyed by the SHA-1 digest of their source.
    functions: HashMap<String, Function>,
    /// The total size of their bytecode.
    bytes: usize,
}

impl LoadedScripts {
    pub(super) fn get(&self, sha: &str) -> Option<Function> {
        self.functions.get(sha).cloned()
    }

    /// Remembers a script unless it is too large. If there is no room, all others are forgotten.
    pub(super) fn insert(&mut self, sha: &str, bytecode_bytes: usize, function: &Function) {
        let size = bytecode_bytes.max(LOADED_SCRIPT_BYTES_MIN);
        if self.bytes + size > LOADED_SCRIPTS_BYTES_MAX {
            self.functions.clear();
            self.bytes = 0;
        }

        if size <= LOADED_SCRIPTS_BYTES_MAX {
            self.functions.insert(sha.to_owned(), function.clone());
            self.bytes += size;
        }
    }
}
