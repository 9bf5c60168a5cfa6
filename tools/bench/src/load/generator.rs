//! Drives a load's connections from one thread, and records the rate and the latencies.

use std::{
    collections::VecDeque,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use kvstore_testkit::WAIT_TIMEOUT;
use rustix::{
    buffer::spare_capacity,
    event::epoll::{self, EventData, EventFlags},
    io::Errno,
};

use super::{spec::LoadSpec, timer::Timer};
use crate::interrupt;

/// The epoll event data of the timer. A connection's event data is its index.
const TIMER: u64 = u64::MAX;

/// When to stop sending. A run always sends one operation, and waits for all its replies.
#[derive(Clone, Copy)]
pub(crate) enum RunLimit<'a> {
    Time(Duration),
    /// A number of operations, each of which counts with its weight.
    Count(u64),
    Flag(&'a AtomicBool),
}

#[derive(Clone)]
pub(crate) struct LoadSample {
    pub(crate) rate: f64,
    pub(crate) latencies_us: Histogram<u64>,
}

struct LoadConnection {
    stream: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    pending: VecDeque<PendingOperation>,
}

struct PendingOperation {
    /// Latency counts from this time, so that a stall is charged to every operation that it delays.
    due: Instant,
    replies: usize,
}

/// Runs a load, whose connections are divided among `ports`. Any error reply fails the run.
pub(crate) fn run(load: &mut LoadSpec, ports: &[u16], limit: RunLimit) -> Result<LoadSample> {
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut timer = Timer::new()?;
    let edge = EventFlags::IN | EventFlags::ET;
    epoll::add(&poller, timer.descriptor(), EventData::new_u64(TIMER), edge)?;
    let mut connections = Vec::new();
    for (index, port) in (0..).zip(ports.iter().cycle().take(load.connections)) {
        let connection = LoadConnection::open(*port)?;
        epoll::add(&poller, &connection.stream, EventData::new_u64(index), EventFlags::IN)?;
        connections.push(connection);
    }
    let mut sample = LoadSample::with_rate(0.0)?;
    let mut events = Vec::with_capacity(load.connections + 1);
    let mut buffer = vec![0; 256 << 10];
    let mut sent = 0_u64;
    let started = Instant::now();
    loop {
        for connection in &mut connections {
            while connection.pending.len() < load.pipeline {
                let now = Instant::now();
                if sent > 0 && limit.is_reached(now - started, sent as f64 * load.weight) {
                    break;
                }
                let scheduled = |rate| started + Duration::from_secs_f64(sent as f64 / rate);
                let due = load.fixed_rate.map_or(now, scheduled);
                if due > now {
                    timer.arm(due, now)?;
                    break;
                }
                let replies = load.encode(&mut connection.output)?;
                connection.pending.push_back(PendingOperation { due, replies });
                sent += 1;
            }
            connection.stream.write_all(&connection.output).context("sending a request")?;
            connection.output.clear();
        }
        let count = sent as f64 * load.weight;
        if sample.latencies_us.len() == sent && limit.is_reached(started.elapsed(), count) {
            sample.rate = count / started.elapsed().as_secs_f64();
            return Ok(sample);
        }
        interrupt::check()?;
        match epoll::wait(&poller, spare_capacity(&mut events), Some(&WAIT_TIMEOUT.try_into()?)) {
            // Resuming a server sends SIGCHLD to this process, which can end the wait.
            Err(Errno::INTR) => continue,
            ready => ensure!(ready? > 0, "the server did not reply within {WAIT_TIMEOUT:?}"),
        }
        for event in events.drain(..) {
            match connections.get_mut(usize::try_from(event.data.u64())?) {
                Some(connection) => connection.receive(load, &mut buffer, &mut sample)?,
                None => timer.mark_expired(),
            }
        }
    }
}

pub(crate) fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("connecting to port {port}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

impl LoadSample {
    pub(crate) fn with_rate(rate: f64) -> Result<Self> {
        Ok(Self { rate, latencies_us: Histogram::new(3)? })
    }

    pub(crate) fn latency_ms(&self, percentile: f64) -> f64 {
        self.latencies_us.value_at_percentile(percentile) as f64 / 1e3
    }
}

impl RunLimit<'_> {
    fn is_reached(self, elapsed: Duration, sent: f64) -> bool {
        match self {
            Self::Time(time) => elapsed >= time,
            Self::Count(count) => sent >= count as f64,
            Self::Flag(flag) => flag.load(Ordering::Relaxed),
        }
    }
}

impl LoadConnection {
    fn open(port: u16) -> Result<Self> {
        let stream = connect(port)?;
        Ok(Self { stream, input: Vec::new(), output: Vec::new(), pending: VecDeque::new() })
    }

    fn receive(
        &mut self,
        load: &LoadSpec,
        buffer: &mut [u8],
        sample: &mut LoadSample,
    ) -> Result<()> {
        let count = self.stream.read(buffer).context("reading a reply")?;
        ensure!(count > 0, "the server closed a connection");
        self.input.extend(buffer.split_at(count).0);
        let now = Instant::now();
        let mut rest = self.input.as_slice();
        while let Some(length) = load.protocol.reply_length(rest)? {
            rest = rest.split_at(length).1;
            let mut operation = self.pending.pop_front().context("a reply has no request")?;
            if operation.replies > 1 {
                operation.replies -= 1;
                self.pending.push_front(operation);
            } else {
                sample.latencies_us.record((now - operation.due).as_micros().try_into()?)?;
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}
