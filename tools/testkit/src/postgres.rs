//! `Postgres`: a cluster of PostgreSQL in a temporary folder, with a database per test.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::{
        Arc, LazyLock, Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rustix::process::geteuid;

use crate::{
    cache::cache_dir,
    certificates::ServerCertificate,
    supervisor::{Signal, SupervisedServer},
    wait::{free_port, wait_until},
};

/// How long a start may take, recovery after a crash included.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// PostgreSQL refuses to run as root, so root starts it as this user, whom Debian's package makes.
const USER: &str = "postgres";

/// Whether commits wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncMode {
    /// As in production: for what is measured, and for what is killed.
    On,
    /// Much faster, and enough where nothing crashes.
    #[default]
    Off,
}

/// How a cluster is to be.
#[derive(Debug, Clone, Default)]
pub struct PostgresOptions {
    /// Whether commits wait for the disk.
    pub sync_mode: SyncMode,
    /// More settings of `postgresql.conf`, such as `("max_connections", "20")`.
    pub settings: Vec<(String, String)>,
    /// The server's certificate; without one it takes no TLS.
    pub certificate: Option<ServerCertificate>,
}

/// A running cluster. Its superuser is `postgres`; over TCP a role named `guarded` needs its password, every other role needs none.
#[derive(Debug)]
pub struct Postgres {
    dir: PathBuf,
    port: u16,
    options: PostgresOptions,
    server: Mutex<Option<SupervisedServer>>,
    databases: AtomicU32,
}

impl Postgres {
    /// Makes a cluster and starts it.
    ///
    /// # Errors
    /// PostgreSQL is not installed or does not start; the error shows what it printed.
    pub fn start(options: PostgresOptions) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-postgres-").tempdir()?;
        chown_to_postgres(dir.path())?;
        let data = dir.path().join("data");
        init_data_dir(&data)?;
        let access = "local all all trust\nhost all guarded all scram-sha-256\nhost all all 127.0.0.1/32 trust\n";
        fs::write(data.join("pg_hba.conf"), access)?;
        if let Some(certificate) = &options.certificate {
            let (_, key) = certificate.write_to(&data)?;
            chown_to_postgres(&key)?;
        }
        // From here on the guard removes the folder.
        let cluster = Self {
            dir: dir.keep(),
            port: free_port()?,
            options,
            server: Mutex::new(None),
            databases: AtomicU32::new(0),
        };
        cluster.restart()?;
        Ok(cluster)
    }

    /// A cluster with a copy of this one's files as they are now, as a snapshot of its disk has them. This one is stopped meanwhile.
    ///
    /// # Errors
    /// Either does not start, or there is no room for the copy.
    pub fn copy(&self) -> Result<Self> {
        self.stop()?;
        let dir = tempfile::Builder::new().prefix("kvstore-postgres-").tempdir()?;
        chown_to_postgres(dir.path())?;
        let mut copy = as_postgres(Path::new("cp"))?;
        copy.arg("-a").arg(self.dir.join("data")).arg(dir.path());
        checked_stdout("cp", copy.output()?)?;
        self.restart()?;
        let (options, databases) =
            (self.options.clone(), AtomicU32::new(self.databases.load(Ordering::Relaxed)));
        let copy = Self {
            dir: dir.keep(),
            port: free_port()?,
            options,
            server: Mutex::new(None),
            databases,
        };
        copy.restart()?;
        Ok(copy)
    }

    /// The cluster that all tests of a process share, started at the first call, without syncs. It ends with the process.
    ///
    /// # Errors
    /// As for `start`.
    pub fn shared() -> Result<Arc<Self>> {
        static SHARED: LazyLock<Mutex<Option<Arc<Postgres>>>> = LazyLock::new(Mutex::default);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cluster) = &*shared {
            return Ok(Arc::clone(cluster));
        }
        let settings = vec![("max_connections".into(), "400".into())];
        let cluster =
            Arc::new(Self::start(PostgresOptions { settings, ..PostgresOptions::default() })?);
        Ok(Arc::clone(shared.insert(cluster)))
    }

    /// Starts the server again, on the same port, after `stop` or `kill`, and waits until it answers.
    ///
    /// # Errors
    /// It does not start.
    pub fn restart(&self) -> Result<()> {
        let log = self.log();
        let mut server = self.lock();
        // What a killed server leaves runs on for a moment, and a new one refuses to start beside it.
        wait_until("the start of PostgreSQL", STARTUP_TIMEOUT, || {
            // Dropped, an earlier one would take the folder along.
            if let Some(previous) = server.take() {
                previous.stop("QUIT")?;
            }
            let supervised = SupervisedServer::start(&self.command()?, "QUIT", &self.dir, &log)?;
            let mut up = false;
            wait_until("an answer of PostgreSQL", STARTUP_TIMEOUT, || {
                up = self.tool("pg_isready")?.arg("-q").status()?.success();
                Ok(up || supervised.has_exited())
            })?;
            if up {
                *server = Some(supervised);
            } else {
                supervised.stop("QUIT")?;
                let log_tail = self.log_tail();
                if !log_tail.contains("pre-existing shared memory")
                    && !log_tail.contains("lock file")
                {
                    bail!("PostgreSQL does not start: {log_tail}");
                }
            }
            Ok(up)
        })
    }

    fn command(&self) -> Result<Vec<String>> {
        let mut command = run_as_postgres_prefix()?;
        command.push(binary("postgres")?.display().to_string());
        command.extend([
            "-D".into(),
            self.dir.join("data").display().to_string(),
            "-p".into(),
            self.port.to_string(),
        ]);
        let mut set =
            |name: &str, value: &str| command.extend(["-c".into(), format!("{name}={value}")]);
        set("listen_addresses", "127.0.0.1");
        set("unix_socket_directories", &self.dir.display().to_string());
        if self.options.sync_mode == SyncMode::Off {
            set("fsync", "off");
            set("full_page_writes", "off");
        }
        if self.options.certificate.is_some() {
            set("ssl", "on");
        }
        for (name, value) in &self.options.settings {
            set(name, value);
        }
        Ok(command)
    }

    /// Ends the server in order: sessions are cut, and what was committed is written out.
    ///
    /// # Errors
    /// It does not run, or does not end.
    pub fn stop(&self) -> Result<()> {
        self.stop_with("INT")
    }

    /// Ends the server as a crash would, with SIGKILL.
    ///
    /// # Errors
    /// It does not run.
    pub fn kill(&self) -> Result<()> {
        self.stop_with("KILL")
    }

    fn stop_with(&self, signal: &str) -> Result<()> {
        self.lock().take().context("PostgreSQL does not run")?.stop(signal)
    }

    /// Sends a signal to the server's first process.
    ///
    /// # Errors
    /// It does not run.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock().as_ref().context("PostgreSQL does not run")?.signal(signal)
    }

    /// The id of the server's first process.
    ///
    /// # Errors
    /// It does not run.
    pub fn pid(&self) -> Result<i32> {
        Ok(self.lock().as_ref().context("PostgreSQL does not run")?.pid().as_raw_nonzero().get())
    }

    /// Makes a new, empty database and gives its URL.
    ///
    /// # Errors
    /// The server refuses.
    pub fn database(&self) -> Result<String> {
        let name = format!("test_{}", self.databases.fetch_add(1, Ordering::Relaxed) + 1);
        self.sql("postgres", &format!("CREATE DATABASE {name}"))?;
        Ok(self.url(&name))
    }

    /// The URL of a database, for the superuser over TCP.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port)
    }

    /// The port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The folder of the socket.
    #[must_use]
    pub fn socket_dir(&self) -> &Path {
        &self.dir
    }

    /// Where the server's log goes.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Runs SQL as the superuser and gives what `psql` prints: rows, unaligned.
    ///
    /// # Errors
    /// The SQL fails.
    pub fn sql(&self, database: &str, sql: &str) -> Result<String> {
        let mut psql = self.tool("psql")?;
        psql.args([
            "-X",
            "-q",
            "-A",
            "-t",
            "-v",
            "ON_ERROR_STOP=1",
            "-U",
            "postgres",
            "-d",
            database,
            "-c",
            sql,
        ]);
        checked_stdout("psql", psql.output()?)
    }

    /// One of PostgreSQL's own tools, aimed at this server: `psql`, `pgbench`, `pg_dump`.
    ///
    /// # Errors
    /// PostgreSQL is not installed.
    pub fn tool(&self, name: &str) -> Result<Command> {
        let mut command = Command::new(binary(name)?);
        command
            .env("PGHOST", &self.dir)
            .env("PGPORT", self.port.to_string())
            .env("PGUSER", "postgres");
        Ok(command)
    }

    fn log_tail(&self) -> String {
        let text = fs::read_to_string(self.log()).unwrap_or_default();
        let lines: Vec<_> = text.lines().rev().take(5).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join(" | ")
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<SupervisedServer>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        drop(self.lock().take());
        // A server that was stopped has no guard to remove it.
        fs::remove_dir_all(&self.dir).ok();
    }
}

/// Makes the files of a new cluster. initdb takes ten times as long as a copy of what it makes, so one is kept in the user's cache, if there
/// is room for it.
fn init_data_dir(data: &Path) -> Result<()> {
    let initdb = binary("initdb")?;
    let options =
        ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync"];
    let cache_key = format!("{}{}{}", geteuid().as_raw(), initdb.display(), options.concat());
    let template = cache_dir("postgres").map(|cache| cache.join(cache_key.replace('/', "-")));
    if let Some(template) = template.as_ref().filter(|template| template.exists()) {
        return copy_files(template, data);
    }
    let mut initdb = as_postgres(&initdb)?;
    initdb
        .args(options)
        .arg("-D")
        .arg(data)
        .current_dir(data.parent().context("a folder for the cluster")?);
    checked_stdout("initdb", initdb.output()?)?;
    if let Some(template) = template {
        // Without it the next cluster takes longer, and that is all.
        let _ = save_template(data, &template);
    }
    Ok(())
}

fn save_template(data: &Path, template: &Path) -> Result<()> {
    let dir = template.parent().context("a folder for the copy")?;
    fs::create_dir_all(dir)?;
    let staging = tempfile::tempdir_in(dir)?;
    let copy = staging.path().join("data");
    copy_files(data, &copy)?;
    // What a power failure leaves half written would be used for ever.
    rustix::fs::syncfs(fs::File::open(&copy)?)?;
    // Another process may have been first.
    Ok(fs::rename(&copy, template)?)
}

fn copy_files(from: &Path, to: &Path) -> Result<()> {
    checked_stdout("cp", Command::new("cp").arg("-a").args([from, to]).output()?).map(drop)
}

/// The newest PostgreSQL on this machine.
fn binary(name: &str) -> Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let newest = versions.filter(|path| path.join("bin/postgres").exists()).max_by_key(|path| {
        let number = path
            .file_name()
            .and_then(|name| name.to_str())
            .and_then(|name| name.parse::<u32>().ok());
        number.unwrap_or_default()
    });
    Ok(newest
        .context("PostgreSQL is missing: scripts/install-deps.sh test installs it")?
        .join("bin")
        .join(name))
}

/// The user that PostgreSQL runs as, where it is not this one.
fn other_user() -> Result<Option<(u32, u32)>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd")?;
    let fields = users
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>())
        .find(|fields| fields.first() == Some(&USER));
    let fields = fields.context("there is no user named postgres: scripts/install-deps.sh test installs PostgreSQL, which makes it")?;
    let number = |at: usize| {
        fields.get(at).and_then(|field| field.parse().ok()).context("a damaged /etc/passwd")
    };
    Ok(Some((number(2)?, number(3)?)))
}

/// Makes that user the owner of a file or folder.
pub(crate) fn chown_to_postgres(path: &Path) -> Result<()> {
    if let Some((uid, gid)) = other_user()? {
        std::os::unix::fs::chown(path, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// What comes before a command for it to run as that user. The signal at the parent's death is set anew: changing the user clears it.
pub(crate) fn run_as_postgres_prefix() -> Result<Vec<String>> {
    let Some((uid, gid)) = other_user()? else { return Ok(Vec::new()) };
    let parts = [
        "setpriv".into(),
        format!("--reuid={uid}"),
        format!("--regid={gid}"),
        "--clear-groups".into(),
    ];
    Ok(parts.into_iter().chain(["--pdeathsig".into(), "QUIT".into(), "--".into()]).collect())
}

fn as_postgres(program: &Path) -> Result<Command> {
    let mut parts = run_as_postgres_prefix()?;
    parts.push(program.display().to_string());
    let mut parts = parts.into_iter();
    let mut command = Command::new(parts.next().context("a program")?);
    command.args(parts);
    Ok(command)
}

fn checked_stdout(program: &str, output: Output) -> Result<String> {
    if !output.status.success() {
        bail!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
