//! Installs the pinned packages of the scenarios into directories that later runs reuse.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::Command,
};

use crate::support::running::{expect_exit, run};

/// Packages that are installed together. `make test` needs only the basic sets.
#[derive(Debug, Clone, Copy)]
pub(super) enum PackageSet {
    BasicPython,
    ExtendedPython,
    /// arq requires an older redis-py than the other libraries use.
    Arq,
    BasicNode,
    ExtendedNode,
}

impl PackageSet {
    /// Installs the packages unless they are up to date. Returns a shell command that makes them
    /// available to programs in the current directory.
    pub(super) fn install(self) -> String {
        match self {
            Self::BasicPython => install_from_pypi("basic"),
            Self::ExtendedPython => install_from_pypi("extended"),
            Self::Arq => install_from_pypi("arq"),
            Self::BasicNode => install_from_npm("basic", "--omit=dev"),
            Self::ExtendedNode => install_from_npm("extended", "--include=dev"),
        }
    }
}

pub(super) fn programs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/job_queues")
}

fn install_from_pypi(name: &str) -> String {
    let script = r#"python3 -m venv --clear venv
        venv/bin/pip install --quiet --disable-pip-version-check --no-compile --no-deps --requirement "$0""#;
    let dir = install_once(&format!("python-{name}"), &format!("requirements/{name}.txt"), script);
    format!("PATH='{}/venv/bin':$PATH", dir.display())
}

fn install_from_npm(name: &str, selection: &str) -> String {
    let script = format!(
        r#"cp "$0" "${{0%-lock.json}}.json" .
        npm ci --silent --ignore-scripts --no-audit --no-fund {selection}"#
    );
    let dir = install_once(&format!("node-{name}"), "package-lock.json", &script);
    format!("ln -s '{}/node_modules' .", dir.display())
}

/// Runs `script` in a persistent directory and returns that directory. `versions` names the file
/// that pins the package versions, and the script receives its path as `$0`. The script is skipped
/// if that file has not changed since the last installation.
fn install_once(name: &str, versions: &str, script: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("job-queues-{name}"));
    std::fs::create_dir_all(&dir).expect("a directory");
    let lock = File::create(dir.join("lock")).expect("a file");
    lock.lock().expect("a lock");
    let mut command = Command::new("bash");
    command
        .args(["-ec", &format!("cmp -s \"$0\" installed && exit\n{script}\ncp \"$0\" installed")])
        .arg(programs_dir().join(versions))
        .current_dir(&dir);
    expect_exit(&run(command, b""), 0);
    dir
}
