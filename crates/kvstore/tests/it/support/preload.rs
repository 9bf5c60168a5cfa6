//! Compiles the torture tool's preload library, which stalls a server's disk syncs or shifts its
//! system clock.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use crate::support::running::{expect_exit, run};

/// Compiles the library into `dir` and returns its path.
pub(crate) fn compile_preload_library(dir: &Path) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/torture/shim/fail.c");
    let library = dir.join("preload.so");
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o"]).args([&library, &source]);
    expect_exit(&run(compile, b""), 0);
    library
}
