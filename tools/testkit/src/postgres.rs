//! Runs a PostgreSQL cluster in a temporary directory and creates a separate database for each
//! test.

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
    ports::free_port,
    programs::find_program,
    supervisor::{Signal, SupervisedServer},
    wait::wait_until,
};

/// Makes plain PostgreSQL look like Citus with a distributed table, so that the store uses the code
/// paths that need no shared snapshot.
pub const FAKE_CITUS_CATALOG: &str = "INSERT INTO pg_extension (oid, extname, extowner, \
    extnamespace, extrelocatable, extversion) SELECT 1, 'citus', 10, oid, false, '0' FROM \
    pg_namespace WHERE nspname = 'public'; CREATE TABLE pg_dist_partition AS SELECT \
    'kv'::regclass AS logicalrelid, 'h'::\"char\" AS partmethod; CREATE FUNCTION \
    get_shard_id_for_distribution_column(regclass, text) RETURNS bigint LANGUAGE sql AS 'SELECT \
    hashtext($2)::bigint & 3'; CREATE FUNCTION run_command_on_workers(text, OUT nodename text, OUT \
    nodeport int, OUT success bool, OUT result text) LANGUAGE plpgsql AS $$BEGIN nodename := \
    'worker'; nodeport := 1; success := true; EXECUTE $1 INTO result; END$$; \
    DROP TRIGGER kv_inserted ON kv; DROP TRIGGER kv_updated ON kv";

/// The startup timeout, including crash recovery.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);
/// PostgreSQL does not run as root, so tests that do use the first of these users that exists.
const USERS: [&str; 2] = ["postgres", "nobody"];

/// Whether commits are synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SyncMode {
    /// Syncs as in production. Use this for benchmarks and crash tests.
    On,
    /// Does not sync. This is much faster, and sufficient for tests without crashes.
    #[default]
    Off,
}

/// The configuration of a test cluster.
#[derive(Debug, Clone, Default)]
pub struct PostgresOptions {
    /// Whether commits are synced to disk.
    pub sync_mode: SyncMode,
    /// Additional `postgresql.conf` settings, such as `("max_connections", "20")`.
    pub settings: Vec<(String, String)>,
    /// Environment variables for the server, each as `NAME=VALUE`.
    pub environment: Vec<String>,
    /// The server certificate. Without one, TLS is disabled.
    pub certificate: Option<ServerCertificate>,
}

impl PostgresOptions {
    /// Returns the default options with these `postgresql.conf` settings.
    #[must_use]
    pub fn with_settings(settings: &[(&str, &str)]) -> Self {
        let settings = settings.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        Self { settings: settings.collect(), ..Self::default() }
    }
}

/// A running cluster whose superuser is `postgres`. Over TCP, the role `guarded` requires a
/// password, and all other roles are trusted.
#[derive(Debug)]
pub struct PostgresServer {
    dir: PathBuf,
    port: u16,
    options: PostgresOptions,
    server: Mutex<Option<SupervisedServer>>,
    database_count: AtomicU32,
}

impl PostgresServer {
    /// Creates a cluster and starts it.
    ///
    /// # Errors
    /// Returns an error with the server's output if PostgreSQL is not installed or fails to start.
    pub fn start(options: PostgresOptions) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-postgres-").tempdir()?;
        chown_to_postgres(dir.path())?;
        let data = dir.path().join("data");
        init_data_dir(&data)?;
        let access = "local all,replication all trust\nhost all guarded all scram-sha-256\nhost all all \
            127.0.0.1/32 trust\n";
        fs::write(data.join("pg_hba.conf"), access)?;
        if let Some(certificate) = &options.certificate {
            let (_, key) = certificate.write_to(&data)?;
            chown_to_postgres(&key)?;
        }
        // From here on, the supervisor or `Drop` removes the directory.
        let cluster = Self {
            dir: dir.keep(),
            port: free_port()?,
            options,
            server: Mutex::new(None),
            database_count: AtomicU32::new(0),
        };
        cluster.restart()?;
        Ok(cluster)
    }

    /// Starts a second cluster from a copy of this cluster's files, like a disk snapshot. This
    /// cluster is stopped during the copy and then restarted.
    ///
    /// # Errors
    /// Returns an error if the copy fails or if either cluster fails to start.
    pub fn copy(&self) -> Result<Self> {
        self.copy_with(|_| Ok(()))
    }

    /// Like [`Self::copy`], but the copy is a standby. It names itself after its address, by which
    /// Citus recognizes a clone.
    ///
    /// # Errors
    /// The same as for `copy`.
    pub fn standby(&self) -> Result<Self> {
        let (dir, port) = (self.dir.display(), self.port);
        let source = format!(
            "primary_conninfo = 'host={dir} port={port} user=postgres application_name=127.0.0.1'\n"
        );
        let standby = self.copy_with(|data| {
            fs::write(data.join("postgresql.auto.conf"), source)?;
            Ok(fs::write(data.join("standby.signal"), "")?)
        })?;

        wait_until("the standby to connect", STARTUP_TIMEOUT, || {
            Ok(self.sql("postgres", "SELECT state FROM pg_stat_replication")? == "streaming")
        })?;
        Ok(standby)
    }

    /// Like [`Self::standby`], but every later commit waits for the standby.
    ///
    /// # Errors
    /// The same as for `copy`.
    pub fn synchronous_standby(&self) -> Result<Self> {
        let standby = self.standby()?;
        self.sql("postgres", "ALTER SYSTEM SET synchronous_standby_names = '*'")?;
        self.sql("postgres", "SELECT pg_reload_conf()")?;
        wait_until("the standby to catch up", STARTUP_TIMEOUT, || {
            Ok(self.sql("postgres", "SELECT sync_state FROM pg_stat_replication")? == "sync")
        })?;
        Ok(standby)
    }

    fn copy_with(&self, edit_data_dir: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        self.stop()?;
        let dir = tempfile::Builder::new().prefix("kvstore-postgres-").tempdir()?;
        chown_to_postgres(dir.path())?;
        let mut copy = as_postgres(Path::new("cp"))?;
        copy.arg("-a").arg(self.dir.join("data")).arg(dir.path());
        checked_stdout("cp", copy.output()?)?;
        edit_data_dir(&dir.path().join("data"))?;
        self.restart()?;
        let (options, database_count) =
            (self.options.clone(), AtomicU32::new(self.database_count.load(Ordering::Relaxed)));
        let copy = Self {
            dir: dir.keep(),
            port: free_port()?,
            options,
            server: Mutex::new(None),
            database_count,
        };
        copy.restart()?;
        Ok(copy)
    }

    /// Returns the cluster that all tests in this process share. It starts on the first call, does
    /// not sync, and stops when the process exits.
    ///
    /// # Errors
    /// The same as for `start`.
    pub fn shared() -> Result<Arc<Self>> {
        static SHARED: LazyLock<Mutex<Option<Arc<PostgresServer>>>> = LazyLock::new(Mutex::default);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cluster) = &*shared {
            return Ok(Arc::clone(cluster));
        }
        let settings = vec![("max_connections".into(), "400".into())];
        let cluster =
            Arc::new(Self::start(PostgresOptions { settings, ..PostgresOptions::default() })?);
        Ok(Arc::clone(shared.insert(cluster)))
    }

    /// Restarts the server on the same port after `stop` or `kill`, and waits until it accepts
    /// connections.
    ///
    /// # Errors
    /// Returns an error if the server fails to start.
    pub fn restart(&self) -> Result<()> {
        let log = self.log();
        let mut server = self.lock();
        // Retry, because the backends of a killed server keep running briefly and prevent a new
        // server from starting.
        wait_until("PostgreSQL to start", STARTUP_TIMEOUT, || {
            // Stop a previous server explicitly, because dropping its `SupervisedServer` would
            // delete the directory.
            if let Some(previous) = server.take() {
                previous.stop("QUIT")?;
            }
            let supervised = SupervisedServer::start(&self.command()?, "QUIT", &self.dir, &log)?;
            let mut up = false;
            wait_until("PostgreSQL to accept connections", STARTUP_TIMEOUT, || {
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
                    bail!("PostgreSQL failed to start: {log_tail}");
                }
            }
            Ok(up)
        })
    }

    fn command(&self) -> Result<Vec<String>> {
        let mut command = run_as_postgres_prefix()?;
        command.push("env".into());
        command.extend(self.options.environment.iter().cloned());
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

    /// Performs a fast shutdown, which disconnects all sessions and flushes committed data.
    ///
    /// # Errors
    /// Returns an error if the server is not running or does not exit.
    pub fn stop(&self) -> Result<()> {
        self.stop_with("INT")
    }

    /// Kills the server with SIGKILL to simulate a crash.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn kill(&self) -> Result<()> {
        self.stop_with("KILL")
    }

    fn stop_with(&self, signal: &str) -> Result<()> {
        self.lock().take().context("PostgreSQL is not running")?.stop(signal)
    }

    /// Sends a signal to the postmaster process.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock().as_ref().context("PostgreSQL is not running")?.signal(signal)
    }

    /// Returns the process ID of the postmaster.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn pid(&self) -> Result<i32> {
        Ok(self.lock().as_ref().context("PostgreSQL is not running")?.pid().as_raw_nonzero().get())
    }

    /// Creates an empty database and returns its URL.
    ///
    /// # Errors
    /// Returns an error if the database cannot be created.
    pub fn create_database(&self) -> Result<String> {
        let name = format!("test_{}", self.database_count.fetch_add(1, Ordering::Relaxed) + 1);
        self.sql("postgres", &format!("CREATE DATABASE {name}"))?;
        Ok(self.url(&name))
    }

    /// Returns the URL for connecting to a database as the superuser over TCP.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}", self.port)
    }

    /// Returns the port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the directory of the Unix socket.
    #[must_use]
    pub fn socket_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the server log.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Runs SQL as the superuser and returns the unaligned rows that `psql` prints.
    ///
    /// # Errors
    /// Returns an error if the SQL fails.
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

    /// Returns a command for a PostgreSQL client tool, such as `psql`, `pgbench` or `pg_dump`, that
    /// connects to this server.
    ///
    /// # Errors
    /// Returns an error if PostgreSQL is not installed.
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

impl Drop for PostgresServer {
    fn drop(&mut self) {
        drop(self.lock().take());
        // A stopped server has no supervisor that would remove the directory.
        fs::remove_dir_all(&self.dir).ok();
    }
}

/// Creates the files of a new cluster. `initdb` takes ten times as long as copying its output, so
/// the output is cached as a template in the user's cache directory if possible.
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
    initdb.args(options).arg("-D").arg(data).current_dir(
        data.parent().context("the cluster's data directory has no parent directory")?,
    );
    checked_stdout("initdb", initdb.output()?)?;
    if let Some(template) = template {
        // Ignore errors, because a missing template only makes the next cluster slower to create.
        let _ = save_template(data, &template);
    }
    Ok(())
}

fn save_template(data: &Path, template: &Path) -> Result<()> {
    let dir = template.parent().context("the template path has no parent directory")?;
    fs::create_dir_all(dir)?;
    let staging = tempfile::tempdir_in(dir)?;
    let copy = staging.path().join("data");
    copy_files(data, &copy)?;
    // Sync before the rename, because a template left incomplete by a power failure would be reused
    // forever.
    rustix::fs::syncfs(fs::File::open(&copy)?)?;
    // This fails if another process created the template first.
    Ok(fs::rename(&copy, template)?)
}

fn copy_files(from: &Path, to: &Path) -> Result<()> {
    checked_stdout("cp", Command::new("cp").arg("-a").args([from, to]).output()?).map(drop)
}

/// Returns the path of a program from Debian's newest PostgreSQL version, or else from the `PATH`.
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
    newest.map_or_else(|| find_program(name), |newest| Ok(newest.join("bin").join(name)))
}

/// Returns the user and group IDs that PostgreSQL runs as, or `None` if it runs as the current
/// user.
fn postgres_user_ids() -> Result<Option<(u32, u32)>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let users = fs::read_to_string("/etc/passwd")?;
    let entries = Vec::from_iter(users.lines().map(|line| Vec::from_iter(line.split(':'))));
    let find = |user| entries.iter().find(|fields| fields.first() == Some(user));
    let fields = USERS.iter().find_map(find).context("the user postgres does not exist")?;
    let number = |at: usize| {
        fields.get(at).and_then(|field| field.parse().ok()).context("/etc/passwd is malformed")
    };
    Ok(Some((number(2)?, number(3)?)))
}

/// Makes the PostgreSQL user the owner of a file or directory.
pub(crate) fn chown_to_postgres(path: &Path) -> Result<()> {
    if let Some((uid, gid)) = postgres_user_ids()? {
        std::os::unix::fs::chown(path, Some(uid), Some(gid))?;
    }
    Ok(())
}

/// Returns the command prefix that runs a program as the PostgreSQL user. It sets the parent-death
/// signal again, because changing the user clears it.
pub(crate) fn run_as_postgres_prefix() -> Result<Vec<String>> {
    let Some((uid, gid)) = postgres_user_ids()? else { return Ok(Vec::new()) };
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
    let mut command = Command::new(parts.next().context("the command line is empty")?);
    command.args(parts);
    Ok(command)
}

fn checked_stdout(program: &str, output: Output) -> Result<String> {
    if !output.status.success() {
        bail!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
