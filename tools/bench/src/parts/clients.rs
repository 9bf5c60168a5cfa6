//! Compares what one process gets through our clients, a plain HTTP library and a Redis client.

use std::{
    cell::RefCell,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use kvstore_testkit::installed_packages;

use crate::{
    bench::Bench,
    interrupt,
    load::{LoadSample, WireProtocol},
    report,
    rounds::Contender,
    servers::{kvstore, peers},
};

/// The keys that the programs in `assets` use.
const DATA: &str = "1,000 × 100 B";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("assets");
    let python = |mode: &str| -> Result<Command> {
        let mut command = Command::new(installed_packages("clients-python")?.join("bin/python"));
        command.env("PYTHONPATH", assets.join("../../../clients/python"));
        command.arg("-B").arg(assets.join("client_load.py")).arg(mode);
        Ok(command)
    };
    let node = |entry_point: &str| -> Result<Command> {
        let mut command = peers::command("node")?;
        command.current_dir(installed_packages("redis-node")?);
        command.arg(assets.join("client_load.mjs")).arg(entry_point);
        Ok(command)
    };
    let single = kvstore::single(bench, &[])?;
    let valkey = peers::valkey(bench, &[])?;
    let ports = [single.port(WireProtocol::Http)?, valkey.port(WireProtocol::Redis)?];

    report::table("Client, method, callers | Data | Calls/s | ÷ plain HTTP | ÷ Redis client");
    for (name, mut command, rows) in [
        ("Python", python("threads")?, &[("get", 1)][..]),
        ("asyncio", python("asyncio")?, &[("get", 50)]),
        ("Node.js", node("node")?, &[("get", 50), ("put", 50)]),
        ("fetch", node("kvstore")?, &[("put", 50)]),
    ] {
        command.args(ports.map(|port| port.to_string())).stdin(Stdio::piped());
        let program = &LoadProgram(RefCell::new(command.stdout(Stdio::piped()).spawn()?));
        for (method, callers) in rows {
            let contenders = [("ours", &single), ("plain", &single), ("redis", &valkey)];
            let rounds = bench.compare(contenders.map(|(library, server)| -> Contender {
                let load = format!("{library} {method} {callers}");
                Box::new(move |time| server.turn(|| program.run(&load, time)))
            }))?;
            let cells = [rounds.rate(0), rounds.ratio(0, 1), rounds.ratio(0, 2)];
            bench.data_row(&format!("{name}, {method}, {callers}"), DATA, cells);
        }
    }
    Ok(())
}

/// A program that runs one round for each line of its input, and prints the rate.
struct LoadProgram(RefCell<Child>);

impl LoadProgram {
    fn run(&self, load: &str, time: Duration) -> Result<LoadSample> {
        let mut child = self.0.borrow_mut();
        writeln!(child.stdin.as_mut().context("no input pipe")?, "{load} {}", time.as_secs_f64())?;
        interrupt::sleep(time)?;
        let mut rate = String::new();
        BufReader::new(child.stdout.as_mut().context("no output pipe")?).read_line(&mut rate)?;
        LoadSample::with_rate(rate.trim().parse().with_context(|| format!("`{load}` failed"))?)
    }
}

impl Drop for LoadProgram {
    fn drop(&mut self) {
        // These fail only if the program has already exited.
        let _ = self.0.get_mut().kill();
        let _ = self.0.get_mut().wait();
    }
}
