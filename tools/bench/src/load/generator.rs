//! The built-in load generator. It is a single-threaded epoll loop that drives many connections in
//! a closed or open loop, and it records latencies in HDR histograms.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use hdrhistogram::Histogram;
use rustix::{
    buffer::spare_capacity,
    event::{Timespec, epoll},
    fd::OwnedFd,
    io::Errno,
};

use super::{
    LoadSample, LoadTarget,
    connection::{InFlightRequest, LoadConnection},
    pace::{LoadPacing, NextSend, RunDeadline},
    requests::{LoadRequestGenerator, ReadOrWrite, WorkloadSpec},
    timer::Timer,
};
use crate::usage::{ResourceUsage, UsageMeter, thread_time};

/// The timeout for one request. In an open loop, it is measured from the intended send time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wait for events, after which requests are checked for timeouts.
const WAIT_SECONDS_MAX: i64 = 1;
/// The highest latency that the histograms can record, in microseconds.
const LATENCY_US_MAX: u64 = 600_000_000;
const BUFFER_BYTES: usize = 256 << 10;
const EVENTS_MAX: usize = 256;
/// The epoll event data that identifies the timer. A connection's event data is its index.
const TIMER: u64 = u64::MAX;

/// A workload, the server to send it to, and its concurrency and pacing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadSpec {
    pub(crate) server: LoadTarget,
    pub(crate) workload: WorkloadSpec,
    pub(crate) connections: usize,
    pub(crate) pace: LoadPacing,
}

/// The results of a run, with latencies in microseconds.
pub(crate) struct Latencies {
    pub(crate) reads: Histogram<u64>,
    pub(crate) writes: Histogram<u64>,
    /// The service time of all requests, which is measured from the actual send time.
    pub(crate) service_time: Histogram<u64>,
    pub(crate) seconds: f64,
    pub(crate) usage: ResourceUsage,
}

impl LoadSpec {
    pub(crate) async fn run_for(self, time: Duration) -> Result<Latencies> {
        self.run(RunDeadline::after(time)).await
    }

    /// Runs the load until `stop`. Any error response fails the run.
    pub(crate) async fn run(self, stop: RunDeadline) -> Result<Latencies> {
        tokio::task::spawn_blocking(move || LoadGenerator::new(&self, &stop)?.run()).await?
    }
}

impl Latencies {
    /// Returns the combined latencies of reads and writes.
    pub(crate) fn all(&self) -> Result<Histogram<u64>> {
        let mut all = self.reads.clone();
        all.add(&self.writes)?;
        Ok(all)
    }

    /// Returns the throughput and latency percentiles of all requests.
    pub(crate) fn sample(&self) -> Result<LoadSample> {
        Ok(LoadSample::from_latencies(&self.all()?, self.seconds, self.usage))
    }
}

struct LoadGenerator {
    epoll: OwnedFd,
    timer: Timer,
    requests: LoadRequestGenerator,
    connections: Vec<LoadConnection>,
    /// The indexes of the idle connections, starting with the one that has been idle longest.
    idle: VecDeque<usize>,
    pace: LoadPacing,
    stop: RunDeadline,
    next_request_number: u64,
    meter: UsageMeter,
    cpu_time_at_start: Duration,
    histograms: [Histogram<u64>; 3],
}

impl LoadGenerator {
    fn new(load: &LoadSpec, stop: &RunDeadline) -> Result<Self> {
        let (epoll, timer) = (epoll::create(epoll::CreateFlags::CLOEXEC)?, Timer::new()?);
        epoll::add(
            &epoll,
            timer.descriptor(),
            epoll::EventData::new_u64(TIMER),
            epoll::EventFlags::IN | epoll::EventFlags::ET,
        )?;
        let LoadTarget { port, pid, dialect } = load.server;
        let requests = load.workload.prepare(dialect)?;
        let mut connections = Vec::with_capacity(load.connections);
        for index in 0..load.connections {
            let connection = LoadConnection::open(port, dialect.protocol())?;
            // Edge-triggered events avoid an `epoll_ctl` call for each request.
            let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
            epoll::add(
                &epoll,
                connection.stream(),
                epoll::EventData::new_u64(index as u64),
                flags,
            )?;
            connections.push(connection);
        }
        let empty = Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)?;
        Ok(Self {
            epoll,
            timer,
            requests,
            idle: (0..load.connections).collect(),
            connections,
            pace: load.pace,
            stop: stop.restarted(),
            next_request_number: 0,
            meter: UsageMeter::start(pid)?,
            cpu_time_at_start: thread_time(),
            histograms: [empty.clone(), empty.clone(), empty],
        })
    }

    fn run(mut self) -> Result<Latencies> {
        let started = Instant::now();
        let (mut buffer, mut events) = (vec![0; BUFFER_BYTES], Vec::with_capacity(EVENTS_MAX));
        while self.send_due_requests()? || self.idle.len() < self.connections.len() {
            self.wait(&mut events)?;
            for event in &events {
                let index = event.data.u64();
                if index == TIMER {
                    self.timer.mark_expired();
                } else {
                    self.resume(usize::try_from(index)?, &mut buffer)?;
                }
            }
        }
        let usage = self.meter.stop(thread_time().saturating_sub(self.cpu_time_at_start))?;
        let seconds = self.stop.planned().min(started.elapsed()).as_secs_f64();
        let [reads, writes, service_time] = self.histograms;
        if service_time.is_empty() {
            bail!("no response was received in {seconds:.1} s");
        }
        Ok(Latencies { reads, writes, service_time, seconds, usage })
    }

    /// Sends as many due requests as there are idle connections. Returns whether more requests will
    /// follow.
    fn send_due_requests(&mut self) -> Result<bool> {
        let mut now = Instant::now();
        loop {
            let next = self.pace.next(self.next_request_number, now, &self.stop);
            let (intended, Some(index)) = (next, self.idle.front().copied()) else {
                return Ok(next != NextSend::Never);
            };
            match intended {
                NextSend::Never => return Ok(false),
                NextSend::Later(at) => {
                    self.timer.arm(at, now)?;
                    return Ok(true);
                }
                NextSend::Due(intended) => {
                    let connection =
                        self.connections.get_mut(index).context("no connection with this index")?;
                    connection.send(self.next_request_number, &mut self.requests, intended, now)?;
                    self.idle.pop_front();
                    self.next_request_number += 1;
                    now = Instant::now();
                }
            }
        }
    }

    fn wait(&self, events: &mut Vec<epoll::Event>) -> Result<()> {
        events.clear();
        let limit = Timespec { tv_sec: WAIT_SECONDS_MAX, tv_nsec: 0 };
        match epoll::wait(&self.epoll, spare_capacity(events), Some(&limit)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        if events.is_empty() {
            self.check_timeouts()?;
        }
        Ok(())
    }

    /// Fails if a request has timed out.
    fn check_timeouts(&self) -> Result<()> {
        let longest = self
            .connections
            .iter()
            .filter_map(|connection| Some(connection.in_flight()?.intended.elapsed()))
            .max();
        match longest {
            Some(longest) if longest > REQUEST_TIMEOUT => {
                bail!("no response within {REQUEST_TIMEOUT:?}")
            }
            _ => Ok(()),
        }
    }

    fn resume(&mut self, index: usize, buffer: &mut [u8]) -> Result<()> {
        let connection = self
            .connections
            .get_mut(index)
            .context("received an event for an unknown connection")?;
        let Some(request) = connection.resume(buffer)? else { return Ok(()) };
        self.idle.push_back(index);
        self.record(request, Instant::now())
    }

    /// Records a response.
    ///
    /// A closed loop ignores responses that arrive after the end of the run. The exception is a run
    /// that has received no response yet. Its first response is recorded and extends the run, so
    /// that a stall as long as the whole run is still measured.
    fn record(&mut self, request: InFlightRequest, received_at: Instant) -> Result<()> {
        let InFlightRequest { intended, sent, kind } = request;
        if received_at.saturating_duration_since(intended) > REQUEST_TIMEOUT {
            bail!("a response arrived more than {REQUEST_TIMEOUT:?} after its intended send time");
        }
        if self.pace == LoadPacing::Closed && self.stop.is_past(received_at) {
            let is_first = self.histograms.iter().all(Histogram::is_empty);
            if !(is_first && self.stop.extend(received_at)) {
                return Ok(());
            }
        }
        let [reads, writes, service_time] = &mut self.histograms;
        let histogram = if kind == ReadOrWrite::Read { reads } else { writes };
        histogram.saturating_record(micros(received_at.saturating_duration_since(intended)));
        service_time.saturating_record(micros(received_at.saturating_duration_since(sent)));
        Ok(())
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
