//! The load generator of `scripts/bench/traffic.py`. Unlike `redis-benchmark`, it mixes commands.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::Parser;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Repeats Redis operations on a local server, and prints their number and the elapsed seconds.
///
/// Standard input is a JSON array of operations. Each is a pair of its encoded commands and their
/// number. The operations in flight on one connection must fit into its socket buffers.
#[derive(Parser)]
struct ReplayCli {
    port: u16,
    connections: usize,
    in_flight: usize,
    seconds: f64,
}

const REPLY_TIMEOUT: Timespec = Timespec { tv_sec: 30, tv_nsec: 0 };

#[derive(Clone, Default)]
struct PendingReplies {
    input: Vec<u8>,
    /// The number of replies and array elements that each operation still waits for.
    operations: VecDeque<usize>,
}

fn main() -> anyhow::Result<()> {
    let cli = ReplayCli::parse();
    let operations: Vec<(String, usize)> =
        serde_json::from_str(&std::io::read_to_string(std::io::stdin())?)?;
    let connect = |_| TcpStream::connect((Ipv4Addr::LOCALHOST, cli.port));
    let streams: Vec<_> = (0..cli.connections).map(connect).collect::<Result<_, _>>()?;
    streams.iter().try_for_each(|stream| stream.set_nodelay(true))?;
    let mut events: Vec<_> =
        streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)).collect();
    let mut pending = vec![PendingReplies::default(); cli.connections];
    let (mut operations, mut buffer, mut output) =
        (operations.iter().cycle(), vec![0; 64 << 10], String::new());
    let (started, duration, mut sent) =
        (Instant::now(), Duration::try_from_secs_f64(cli.seconds)?, 0_u64);
    loop {
        let in_flight = if started.elapsed() < duration { cli.in_flight } else { 0 };
        for ((mut stream, event), pending) in streams.iter().zip(&events).zip(&mut pending) {
            if !event.revents().is_empty() {
                let count = stream.read(&mut buffer)?;
                anyhow::ensure!(count > 0, "the server closed the connection");
                pending.receive(buffer.split_at(count).0)?;
            }
            output.clear();
            for (text, replies) in
                operations.by_ref().take(in_flight.saturating_sub(pending.operations.len()))
            {
                output.push_str(text);
                pending.operations.push_back(*replies);
                sent += 1;
            }
            stream.write_all(output.as_bytes())?;
        }
        if pending.iter().all(|pending| pending.operations.is_empty()) {
            return Ok(writeln!(std::io::stdout(), "{sent} {}", started.elapsed().as_secs_f64())?);
        }
        anyhow::ensure!(
            poll(&mut events, Some(&REPLY_TIMEOUT))? > 0,
            "the server stopped replying"
        );
    }
}

impl PendingReplies {
    /// Skips the complete replies. Fails if one of them is an error.
    fn receive(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.input.extend_from_slice(bytes);
        let mut rest = &self.input[..];
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let line = rest.split_at(end).0.trim_ascii_end();
            let (bytes, elements) = match line {
                [b'-', text @ ..] => anyhow::bail!("a command failed: {}", text.escape_ascii()),
                [_, b'-', ..] => (0, 0),
                [b'$', length @ ..] => (std::str::from_utf8(length)?.parse::<usize>()? + 2, 0),
                [b'*', length @ ..] => (0, std::str::from_utf8(length)?.parse()?),
                _ => (0, 0),
            };
            let Some(next) = rest.get(end + 1 + bytes..) else { break };
            let left = self.operations.front_mut().context("an unexpected reply")?;
            (rest, *left) = (next, *left + elements - 1);
            if *left == 0 {
                self.operations.pop_front();
            }
        }
        self.input.drain(..self.input.len() - rest.len());
        Ok(())
    }
}
