//! Gives the scenarios access to their installed packages.

use std::path::{Path, PathBuf};

use kvstore_testkit::installed_packages;

/// Packages that are installed together. `make test-system` needs only the basic sets.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PackageSet {
    BasicPython,
    ExtendedPython,
    /// arq requires an older redis-py than the other libraries use.
    Arq,
    /// The libraries that use stream consumer groups.
    StreamsPython,
    /// Django and Celery.
    Frameworks,
    Traefik,
    BasicNode,
    ExtendedNode,
}

impl PackageSet {
    /// Returns a shell command that makes the packages available in the current directory.
    pub(crate) fn activation(self) -> String {
        let dir = |name| installed_packages(name).expect("packages");
        let on_path = |name| format!("PATH='{}/bin':$PATH", dir(name).display());
        let node = |name| format!("ln -s '{}/node_modules' .", dir(name).display());
        match self {
            Self::BasicPython => on_path("queues-python"),
            Self::ExtendedPython => on_path("queues-python-extended"),
            Self::Arq => on_path("queues-arq"),
            Self::StreamsPython => on_path("queues-python-streams"),
            Self::Frameworks => on_path("redis-python"),
            Self::Traefik => on_path("queues-traefik"),
            Self::BasicNode => node("queues-node"),
            Self::ExtendedNode => node("queues-node-extended"),
        }
    }
}

pub(crate) fn programs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/job_queues")
}
