//! A running server or cluster, which is killed when it is dropped.

use std::{
    cell::Cell,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use kvstore_testkit::{
    ChildProcess, Signal, WAIT_TIMEOUT, memory_kib, peak_memory_kib, wait_until,
};
use redis::FromRedisValue;

use crate::{
    bench::{Bench, output_of},
    interrupt,
    load::{self, Dialect, KeyWorkload, LoadSample, LoadSpec, RunLimit, WireProtocol},
    report,
    rounds::Contender,
};

const COMPACTION_TIMEOUT: Duration = Duration::from_secs(300);
/// A server that uses less than this share of a core has finished its compactions.
const IDLE_CPU_SHARE: f64 = 0.05;

pub(crate) struct BenchServer {
    pub(crate) name: &'static str,
    pub(crate) dialect: Dialect,
    pub(crate) nodes: Vec<BenchNode>,
    is_paused: Cell<bool>,
    /// The total length of the turns of a paused server.
    turn_time: Cell<Duration>,
}

pub(crate) struct BenchNode {
    pub(super) process: ChildProcess,
    pub(super) dir: PathBuf,
    pub(super) http_port: Option<u16>,
    pub(super) redis_port: Option<u16>,
}

impl BenchNode {
    pub(crate) fn port(&self, protocol: WireProtocol) -> Result<u16> {
        let port = match protocol {
            WireProtocol::Http => self.http_port,
            WireProtocol::Redis => self.redis_port,
        };
        port.with_context(|| format!("the server has no port for {protocol:?}"))
    }

    pub(crate) fn call<T: FromRedisValue>(&self, words: &[&str]) -> Result<T> {
        interrupt::check()?;
        let client = redis::Client::open(("127.0.0.1", self.port(WireProtocol::Redis)?))?;
        let mut connection = client.get_connection_with_timeout(WAIT_TIMEOUT)?;
        connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
        Ok(redis::Cmd::new().arg(words).query(&mut connection)?)
    }
}

impl BenchServer {
    /// Waits until `probe` succeeds on every node.
    pub(super) fn when_ready(
        name: &'static str,
        dialect: Dialect,
        mut nodes: Vec<BenchNode>,
        probe: impl Fn(&BenchNode) -> Result<()>,
    ) -> Result<Self> {
        for node in &mut nodes {
            wait_until(&format!("{name} to start"), WAIT_TIMEOUT, || {
                interrupt::check()?;
                node.process.check_running()?;
                Ok(probe(node).is_ok())
            })?;
        }
        Ok(Self { name, dialect, nodes, is_paused: Cell::new(false), turn_time: Cell::default() })
    }

    /// Suspends the server except during its turns, so that its background work counts against
    /// itself instead of slowing down another server. Nodes that hold leases must not be paused.
    pub(crate) fn paused(self) -> Result<Self> {
        self.set_paused(true)?;
        Ok(self)
    }

    pub(crate) fn turn<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if !self.is_paused.get() {
            return work();
        }
        self.set_paused(false)?;
        let started = Instant::now();
        let result = work();
        self.turn_time.set(self.turn_time.get() + started.elapsed());
        self.set_paused(true)?;
        result
    }

    /// Returns for how long a paused server has been allowed to run.
    pub(crate) fn turn_time(&self) -> Duration {
        self.turn_time.get()
    }

    /// Returns the port of the first node.
    pub(crate) fn port(&self, protocol: WireProtocol) -> Result<u16> {
        self.first()?.port(protocol)
    }

    pub(crate) fn ports(&self, protocol: WireProtocol) -> Result<Vec<u16>> {
        self.nodes.iter().map(|node| node.port(protocol)).collect()
    }

    /// Sends a Redis command whose words are separated by spaces.
    pub(crate) fn call<T: FromRedisValue>(&self, command: &str) -> Result<T> {
        self.turn(|| self.first()?.call(&command.split(' ').collect::<Vec<_>>()))
    }

    /// Loads a Lua script on every node, and returns its hash.
    pub(crate) fn load_script(&self, script: &str) -> Result<String> {
        for node in &self.nodes {
            self.turn(|| node.call::<()>(&["SCRIPT", "LOAD", script]))?;
        }
        Ok(redis::Script::new(script).get_hash().to_owned())
    }

    pub(crate) fn run(&self, load: &mut LoadSpec, limit: RunLimit) -> Result<LoadSample> {
        let ports = self.ports(load.protocol)?;
        self.turn(|| load::run(load, &ports, limit)).context(self.name)
    }

    pub(crate) fn contender(&self, mut load: LoadSpec) -> Contender<'_> {
        Box::new(move |time| self.run(&mut load, RunLimit::Time(time)))
    }

    /// Runs a template of Redis commands `count` times, to prepare a measurement.
    pub(crate) fn repeat(&self, template: &str, count: u64) -> Result<()> {
        let mut load = LoadSpec::redis(template)?.connections(8).pipeline(8);
        self.run(&mut load, RunLimit::Count(count)).map(drop)
    }

    /// Writes every key that the loads of [`Dialect::load`] use.
    pub(crate) fn fill(&self, keys: u64, value_bytes: u64) -> Result<LoadSample> {
        let batch = KeyWorkload::Batch(keys.min(1_000));
        let mut load = self.dialect.load(batch, keys, value_bytes)?.connections(4);
        self.run(&mut load, RunLimit::Count(keys))
    }

    pub(crate) fn wait_for_compaction(&self, bench: &Bench) -> Result<()> {
        if bench.is_quick {
            return Ok(());
        }
        let started = Instant::now();
        while started.elapsed() < COMPACTION_TIMEOUT {
            let before = self.cpu_seconds()?;
            self.turn(|| interrupt::sleep(Duration::from_secs(1)))?;
            if self.cpu_seconds()? - before < IDLE_CPU_SHARE {
                return Ok(());
            }
        }
        report::paragraph(format!("{} was still busy after {COMPACTION_TIMEOUT:?}.", self.name));
        Ok(())
    }

    /// Stops a server that is not paused, and lets it close its files.
    pub(crate) fn stop(self) -> Result<()> {
        for mut node in self.nodes {
            node.process.signal(Signal::TERM)?;
            node.process.blocking_wait()?;
        }
        Ok(())
    }

    pub(crate) fn memory_mib(&self) -> Result<f64> {
        self.mib(memory_kib)
    }

    pub(crate) fn peak_memory_mib(&self) -> Result<f64> {
        self.mib(peak_memory_kib)
    }

    pub(crate) fn disk_mib(&self) -> Result<f64> {
        let output = output_of(Command::new("du").arg("-sm").arg(&self.first()?.dir))?;
        Ok(output.split_whitespace().next().unwrap_or_default().parse()?)
    }

    fn mib(&self, read_kib: fn(u32) -> Option<u64>) -> Result<f64> {
        Ok(read_kib(self.first()?.process.pid()).context("the server has exited")? as f64 / 1024.0)
    }

    fn cpu_seconds(&self) -> Result<f64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.first()?.process.pid()))?;
        let after_name = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let user_and_system = after_name.skip(11).take(2).map(str::parse::<f64>);
        let ticks = user_and_system.sum::<Result<f64, _>>()?;
        Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
    }

    fn first(&self) -> Result<&BenchNode> {
        self.nodes.first().context("the server has no nodes")
    }

    fn set_paused(&self, is_paused: bool) -> Result<()> {
        self.is_paused.set(is_paused);
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        self.nodes.iter().try_for_each(|node| node.process.signal(signal))
    }
}
