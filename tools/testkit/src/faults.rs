//! Fails, slows or stalls the disk of a process, and shifts its system clock. The process preloads a
//! library, which reads the current faults from files. `shim/fail.c` describes their format.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};

const SOURCE: &str = include_str!("../shim/fail.c");

/// The faults of one process. They last across its restarts.
#[derive(Debug, Clone)]
pub struct Faults {
    library: PathBuf,
    disk: PathBuf,
    clock: PathBuf,
}

impl Faults {
    /// Keeps the files of the process `name` in `dir`.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> Self {
        let [disk, clock] = ["disk", "clock"].map(|kind| dir.join(format!("{name}.{kind}")));
        Self { library: dir.join("fail.so"), disk, clock }
    }

    /// Returns the environment variables that the process needs.
    ///
    /// # Errors
    /// Returns an error if the library cannot be compiled.
    pub fn environment(&self) -> Result<[(&'static str, OsString); 3]> {
        if !self.library.exists() {
            let source = self.library.with_extension("c");
            fs::write(&source, SOURCE)?;
            let mut compile = Command::new(crate::find_program("cc")?);
            compile
                .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
                .args([&self.library, &source]);
            ensure!(compile.status()?.success(), "cannot compile {}", source.display());
        }
        let variables = [
            ("LD_PRELOAD", &self.library),
            ("TORTURE_TRIGGER", &self.disk),
            ("TORTURE_CLOCK", &self.clock),
        ];
        Ok(variables.map(|(name, path)| (name, path.into())))
    }

    /// Starts a fault of the disk, such as `stall` or `sync EIO`.
    pub fn break_disk(&self, fault: &str) {
        replace_file(&self.disk, fault);
    }

    /// Delays each sync of the log.
    pub fn slow_syncs(&self, delay: Duration) {
        self.break_disk(&format!("slow {}", delay.as_millis()));
    }

    /// Ends the fault of the disk, if there is one.
    pub fn heal_disk(&self) {
        fs::remove_file(&self.disk).ok();
    }

    /// Sets the error of the system clock.
    pub fn shift_clock(&self, seconds: i64) {
        replace_file(&self.clock, &seconds.to_string());
    }
}

/// The library must never read a partially written file.
fn replace_file(path: &Path, text: &str) {
    let new = path.with_added_extension("new");
    fs::write(&new, text).and_then(|()| fs::rename(&new, path)).expect("a writable directory");
}
