//! The stored form of the libraries that `FUNCTION LOAD` adds. `resp` runs their code.
//!
//! All libraries share one hidden entry, which is a JSON object. A second hidden entry holds a
//! digest of the first, and every change writes both. A call therefore reads only the small digest
//! to learn whether its node's cached libraries are current. Without libraries, neither entry
//! exists. Flushes, listings and the garbage collectors skip both, as they skip all hidden entries
//! that they do not know.

use bytes::Bytes;
use kvstore_storage::StoreError;
use serde::{Deserialize, Serialize};

use crate::ServiceError;

/// All libraries of a store, in the order in which they were first loaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionLibraries {
    pub libraries: Vec<FunctionLibrary>,
}

/// A library, with the functions that its code has registered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionLibrary {
    pub name: String,
    /// The source code, including its first line, which names the library.
    pub code: String,
    pub functions: Vec<LibraryFunction>,
}

/// The properties with which a library has registered a function.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryFunction {
    pub name: String,
    /// Any bytes, which [`kvstore_types::escape`] has converted to text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Flags in lowercase, such as `no-writes`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flags: Vec<String>,
}

/// Identifies one state of [`FunctionLibraries`]. The default stands for no libraries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LibrariesDigest(pub(crate) Bytes);

impl FunctionLibraries {
    /// Returns the size of the stored entry.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.encode().map_or(0, |stored| stored.len())
    }

    /// Returns the value of the entry, or `None` if the entry must not exist.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        if self.libraries.is_empty() {
            return None;
        }
        // Serializing strings and lists into memory cannot fail.
        serde_json::to_vec(self).ok().map(Bytes::from)
    }

    pub fn decode(stored: Option<&[u8]>) -> Result<Self, ServiceError> {
        let Some(json) = stored else { return Ok(Self::default()) };
        serde_json::from_slice(json).map_err(|error| {
            StoreError::Corrupt(format!("the function libraries cannot be read: {error}")).into()
        })
    }
}

impl LibrariesDigest {
    pub(crate) fn of(stored: Option<&[u8]>) -> Self {
        let Some(json) = stored else { return Self::default() };
        Self(Bytes::copy_from_slice(blake3::hash(json).as_bytes()))
    }
}
