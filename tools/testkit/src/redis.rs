//! Runs a Redis server in a temporary directory. Persistence is disabled unless the arguments
//! enable it.

use std::{
    env, fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, bail};

use crate::{
    packages::installed_packages,
    ports::free_port,
    programs::find_program,
    supervisor::{Signal, SupervisedServer},
    wait::wait_until,
};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A running Redis.
#[derive(Debug)]
pub struct RedisServer {
    program: String,
    dir: PathBuf,
    port: u16,
    arguments: Vec<String>,
    server: Mutex<Option<SupervisedServer>>,
}

impl RedisServer {
    /// Starts a server with additional arguments, such as `--maxmemory 10mb`. By default, it writes
    /// nothing to disk.
    ///
    /// # Errors
    /// Returns an error if Redis is not installed or fails to start.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        Self::start_program(find_program("redis-server")?.display().to_string(), arguments)
    }

    /// Like [`Self::start`], but runs Redis 8 instead of the `redis-server` on the `PATH`, which may
    /// be too old for field TTLs. The variable `REDIS_8_SERVER` can name the program.
    ///
    /// # Errors
    /// Returns an error if `make deps-redis-8` has not installed it, or if it fails to start.
    #[expect(clippy::disallowed_methods, reason = "a tool reads its own environment")]
    pub fn start_version_8(arguments: &[&str]) -> Result<Self> {
        let program = match env::var_os("REDIS_8_SERVER") {
            Some(program) => PathBuf::from(program),
            None => installed_packages("redis-8")?.join("bin/redis-server"),
        };
        Self::start_program(program.display().to_string(), arguments)
    }

    /// Like [`Self::start`], but runs Valkey.
    ///
    /// # Errors
    /// Returns an error if `make deps-redis-8` has not installed it, or if it fails to start.
    pub fn start_valkey(arguments: &[&str]) -> Result<Self> {
        let program = installed_packages("valkey")?.join("bin/valkey-server");
        Self::start_program(program.display().to_string(), arguments)
    }

    fn start_program(program: String, arguments: &[&str]) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("kvstore-redis-").tempdir()?.keep();
        let arguments = arguments.iter().map(ToString::to_string).collect();
        let redis = Self { program, dir, port: free_port()?, arguments, server: Mutex::new(None) };
        redis.restart()?;
        Ok(redis)
    }

    /// Restarts the server on the same port and in the same directory, after `stop` or `kill`.
    ///
    /// # Errors
    /// Returns an error if the server fails to start.
    pub fn restart(&self) -> Result<()> {
        let mut command: Vec<String> =
            [&self.program, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--port"]
                .map(Into::into)
                .into();
        command.extend([self.port.to_string(), "--dir".into(), self.dir.display().to_string()]);
        command.extend(self.arguments.iter().cloned());
        let mut server = self.lock();
        // Stop a previous server explicitly, because dropping its `SupervisedServer` would delete
        // the directory.
        if let Some(previous) = server.take() {
            previous.stop("TERM")?;
        }
        let log = self.dir.join("log");
        let supervised = SupervisedServer::start(&command, "KILL", &self.dir, &log)?;
        let mut up = false;
        wait_until("Redis to accept connections", STARTUP_TIMEOUT, || {
            up = self.is_ready();
            Ok(up || supervised.has_exited())
        })?;
        if !up {
            bail!("Redis failed to start: {}", fs::read_to_string(log).unwrap_or_default().trim());
        }
        *server = Some(supervised);
        Ok(())
    }

    /// Returns whether the server replies to PING. An authentication error counts as ready, but
    /// `LOADING` does not.
    fn is_ready(&self) -> bool {
        let ping = || -> std::io::Result<bool> {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            stream.write_all(b"PING\r\n")?;
            let mut reply = [0; 64];
            let read = stream.read(&mut reply)?;
            Ok(read > 0 && !reply.starts_with(b"-LOADING"))
        };
        ping().unwrap_or(false)
    }

    /// Stops the server with SIGTERM, which saves its data if persistence is enabled.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn stop(&self) -> Result<()> {
        self.stop_with("TERM")
    }

    /// Kills the server with SIGKILL.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn kill(&self) -> Result<()> {
        self.stop_with("KILL")
    }

    fn stop_with(&self, signal: &str) -> Result<()> {
        self.lock().take().context("Redis is not running")?.stop(signal)
    }

    /// Sends a signal, such as SIGSTOP.
    ///
    /// # Errors
    /// Returns an error if the server is not running.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock().as_ref().context("Redis is not running")?.signal(signal)
    }

    /// Returns the server's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Returns the port on 127.0.0.1.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    fn lock(&self) -> MutexGuard<'_, Option<SupervisedServer>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        drop(self.lock().take());
        // A stopped server has no supervisor that would remove the directory.
        fs::remove_dir_all(&self.dir).ok();
    }
}
