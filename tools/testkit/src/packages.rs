//! Locates the PyPI, npm and conda-forge packages that `scripts/install-packages.sh` has installed.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

/// Returns the directory of a set of packages, which is a Python virtual environment or contains
/// `node_modules`.
///
/// # Errors
/// Returns an error if the set is not installed.
pub fn installed_packages(name: &str) -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/packages").join(name);
    ensure!(
        dir.join("stamp").exists(),
        "the packages for {name} are not installed; run `make deps-system`, or the Make target of \
         this test"
    );
    Ok(dir.canonicalize()?)
}
