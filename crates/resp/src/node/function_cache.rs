//! A node's copy of the stored function libraries, with an index of their functions and their
//! bytecode. A call compares the copy's digest with the stored one, so no node has to be notified
//! of a change.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_service::FunctionLibraries;
use kvstore_structures::{FunctionLibrary, LibrariesDigest, TransactionView};
use parking_lot::RwLock;

use crate::{error::CommandError, limits::FUNCTION_NAME_BYTES_MAX, node::script_cache::RunHints};

#[derive(Default)]
pub(crate) struct FunctionCache {
    latest: RwLock<Arc<FunctionCatalog>>,
}

/// One state of all libraries.
#[derive(Default)]
pub(crate) struct FunctionCatalog {
    digest: LibrariesDigest,
    pub(crate) libraries: Vec<Arc<CachedLibrary>>,
    /// The functions, keyed by their names in lowercase.
    functions: HashMap<Vec<u8>, CachedFunction>,
}

pub(crate) struct CachedLibrary {
    pub(crate) stored: FunctionLibrary,
    /// Set by the first call of one of its functions on this node.
    pub(crate) compiled: OnceLock<CompiledLibrary>,
}

pub(crate) struct CompiledLibrary {
    /// A digest of the source code.
    pub(crate) sha: String,
    pub(crate) bytecode: Bytes,
}

pub(crate) struct CachedFunction {
    pub(crate) name: String,
    pub(crate) library: Arc<CachedLibrary>,
    /// Whether the function has the `no-writes` flag.
    pub(crate) is_read_only: bool,
    pub(crate) hints: RunHints,
}

impl FunctionCache {
    /// Returns the libraries that a transaction sees.
    pub(crate) fn current(
        &self,
        view: &mut TransactionView,
    ) -> Result<Arc<FunctionCatalog>, CommandError> {
        let digest = view.libraries_digest()?;
        let cached = self.latest();
        if cached.digest == digest {
            return Ok(cached);
        }

        // These libraries may be uncommitted. Caching them is safe, because only a transaction that
        // reads the same digest uses them.
        let (libraries, digest) = view.libraries()?;
        let catalog = Arc::new(FunctionCatalog::new(libraries, digest, &cached));
        *self.latest.write() = Arc::clone(&catalog);
        Ok(catalog)
    }

    /// Returns the libraries that this node has used last, which may be outdated.
    pub(crate) fn latest(&self) -> Arc<FunctionCatalog> {
        Arc::clone(&self.latest.read())
    }
}

impl FunctionCatalog {
    /// Builds the index. A library that is unchanged since `previous` keeps its bytecode.
    fn new(stored: FunctionLibraries, digest: LibrariesDigest, previous: &Self) -> Self {
        let mut catalog = Self { digest, ..Self::default() };

        for library in stored.libraries {
            let library = match previous.identical_library(&library) {
                Some(unchanged) => Arc::clone(unchanged),
                None => Arc::new(CachedLibrary { stored: library, compiled: OnceLock::new() }),
            };
            catalog.add(library);
        }
        catalog
    }

    /// Finds a function. As in Redis, the case of its name does not matter.
    pub(crate) fn function(&self, name: &[u8]) -> Option<&CachedFunction> {
        if name.len() > FUNCTION_NAME_BYTES_MAX {
            return None;
        }
        self.functions.get(&name.to_ascii_lowercase())
    }

    pub(crate) fn function_count(&self) -> usize {
        self.functions.len()
    }

    fn identical_library(&self, library: &FunctionLibrary) -> Option<&Arc<CachedLibrary>> {
        // Every library has a function, through which the index finds it.
        let first_function = self.function(library.functions.first()?.name.as_bytes())?;
        let candidate = &first_function.library;
        (candidate.stored == *library).then_some(candidate)
    }

    fn add(&mut self, library: Arc<CachedLibrary>) {
        for function in &library.stored.functions {
            let cached = CachedFunction {
                name: function.name.clone(),
                library: Arc::clone(&library),
                is_read_only: function.flags.iter().any(|flag| flag == "no-writes"),
                hints: RunHints::default(),
            };
            self.functions.insert(function.name.as_bytes().to_ascii_lowercase(), cached);
        }
        self.libraries.push(library);
    }
}
