//! Progress of a long command, on stderr: a bar for a person, a line of JSON a second for a program, and otherwise nothing.

use std::{
    io::{self, Write},
    time::{Duration, Instant},
};

use clap::ValueEnum;
use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use kvstore_transfer::{Amount, Items, Total, escape_for_terminal, escape_json};
use serde::Serialize;

use super::bar;

/// Between two lines for a program.
const LINE_EVERY: Duration = Duration::from_secs(1);
/// Between two frames for a person.
const FRAME_EVERY: Duration = Duration::from_millis(100);

/// How a command reports its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shown {
    /// Show a progress bar if stderr is a terminal
    Auto,
    /// Write one line of JSON per second to stderr
    Json,
    /// Do not report progress
    None,
}

pub(crate) struct Progress {
    teller: Teller,
    items: Items,
    total: Total,
    started: Instant,
    /// What was there when it started: a transfer that is resumed does not begin at nothing, but its rate does.
    before: Amount,
    last_line: Instant,
    last_frame: Option<Instant>,
}

/// A line for a program. What it does not count it does not name.
#[derive(Serialize)]
struct Line<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<u64>,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_total: Option<u64>,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_per_second: Option<u64>,
    bytes_per_second: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
}

impl Progress {
    pub(crate) fn start(shown: Shown, items: Items, total: Total, before: Amount) -> Self {
        let bar =
            if shown == Shown::Auto { ProgressBar::no_length() } else { ProgressBar::hidden() };
        let now = Instant::now();
        Self {
            teller: Teller { shown, bar },
            items,
            total,
            started: now,
            before,
            last_line: now,
            last_frame: None,
        }
    }

    /// How much there is was found out, or turned out to be something else.
    pub(crate) fn set_total(&mut self, total: Total) {
        self.total = total;
    }

    /// What came before is done, and something else begins.
    pub(crate) fn begin(&mut self, items: Items, total: Total) {
        (self.items, self.total) = (items, total);
        (self.started, self.before) = (Instant::now(), Amount::default());
    }

    /// Takes note of what was moved. To be called at least once a second, and as often as one likes.
    pub(crate) fn at(&mut self, amount: Amount) {
        if !self.teller.bar.is_hidden()
            && self.last_frame.is_none_or(|last| last.elapsed() >= FRAME_EVERY)
        {
            self.last_frame = Some(Instant::now());
            self.draw(amount);
        }
        if self.last_line.elapsed() >= LINE_EVERY {
            self.last_line = Instant::now();
            self.line("progress", amount);
        }
    }

    /// What matters most comes first: a narrow terminal cuts the message off.
    fn draw(&self, amount: Amount) {
        let (took, done) = (self.started.elapsed(), self.total.done(amount));
        let mut parts = vec![match self.seconds_left(amount, took) {
            Some(left) => format!("{:#} left", HumanDuration(Duration::from_secs(left))),
            None if done.is_some() => "? left".to_owned(),
            None => format!("{:#}", HumanDuration(took)),
        }];
        let (bytes, (items_per_second, bytes_per_second)) =
            (HumanBytes(amount.bytes), self.rates(amount, took));
        parts.push(match (&self.total, done) {
            (Total::Bytes(all), _) => format!("{bytes}/{}", HumanBytes(*all)),
            (Total::Keys { .. }, Some((done, all))) => {
                format!("{}/{} keys", HumanCount(done), HumanCount(all))
            }
            _ => bytes.to_string(),
        });
        parts.extend(self.items.name().map(|items| {
            format!("{} {items}  {}/s", HumanCount(amount.entries), HumanCount(items_per_second))
        }));
        parts.push(format!("{}/s", HumanBytes(bytes_per_second)));
        let bar = &self.teller.bar;
        bar.set_style(bar::style(if done.is_some() {
            "{bar:10} {percent:>3} %  {wide_msg} "
        } else {
            "{wide_msg} "
        }));
        let (done, all) = done.unwrap_or_default();
        bar.update(|state| {
            state.set_len(all);
            state.set_pos(done);
        });
        bar.set_message(parts.join("  "));
    }

    /// Items and bytes per second.
    fn rates(&self, amount: Amount, took: Duration) -> (u64, u64) {
        let rate = |now: u64, before| per_second(now.saturating_sub(before), took);
        (rate(amount.entries, self.before.entries), rate(amount.bytes, self.before.bytes))
    }

    /// The end, well or not.
    pub(crate) fn end(&mut self, amount: Amount) {
        self.teller.bar.finish_and_clear();
        self.line("end", amount);
    }

    /// For messages beside the progress.
    pub(crate) fn teller(&self) -> Teller {
        self.teller.clone()
    }

    fn line(&self, event: &str, amount: Amount) {
        if self.teller.shown != Shown::Json {
            return;
        }
        let (took, done) = (self.started.elapsed(), self.total.done(amount));
        let (items_per_second, bytes_per_second) = self.rates(amount, took);
        let (keys, keys_total) =
            if let Total::Keys { .. } = self.total { done.unzip() } else { (None, None) };
        let counted = |items: Items, number: u64| (self.items == items).then_some(number);
        self.teller.json(&Line {
            event,
            entries: counted(Items::Entries, amount.entries),
            records: counted(Items::Records, amount.entries),
            bytes: amount.bytes,
            bytes_total: if let Total::Bytes(bytes) = self.total { Some(bytes) } else { None },
            keys,
            keys_total,
            records_total: if let (Items::Records, Total::Items(_)) = (self.items, &self.total) {
                done.map(|(_, all)| all)
            } else {
                None
            },
            seconds: (took.as_secs_f64() * 1000.0).round() / 1000.0,
            entries_per_second: counted(Items::Entries, items_per_second),
            records_per_second: counted(Items::Records, items_per_second),
            bytes_per_second,
            seconds_left: self.seconds_left(amount, took),
        });
    }

    /// At the rate so far; nothing where no total is known, or nothing was moved yet.
    fn seconds_left(&self, amount: Amount, took: Duration) -> Option<u64> {
        let (done, all) = self.total.done(amount)?;
        let before = match self.total {
            Total::Bytes(_) => self.before.bytes,
            Total::Items(_) => self.before.entries,
            Total::Keys { .. } | Total::Unknown => 0,
        };
        let rate = per_second(done.saturating_sub(before), took);
        (rate > 0).then(|| all.saturating_sub(done).div_ceil(rate))
    }
}

fn per_second(amount: u64, took: Duration) -> u64 {
    (amount as f64 / took.as_secs_f64().max(0.001)) as u64
}

/// Says things on stderr without breaking the bar, and as JSON to a program.
#[derive(Clone)]
pub(crate) struct Teller {
    shown: Shown,
    bar: ProgressBar,
}

#[derive(Serialize)]
struct Message<'a> {
    event: &'a str,
    text: &'a str,
}

impl Teller {
    pub(crate) fn say(&self, text: &str) {
        if self.shown == Shown::Json {
            self.json(&Message { event: "message", text });
        } else {
            // Nothing is left to do if stderr is closed.
            self.bar.suspend(|| drop(writeln!(io::stderr(), "{}", escape_for_terminal(text))));
        }
    }

    /// Does something on the terminal while the bar is away.
    pub(crate) fn suspend<T>(&self, what: impl FnOnce() -> T) -> T {
        self.bar.suspend(what)
    }

    fn json(&self, line: &impl Serialize) {
        if let Ok(text) = serde_json::to_string(line) {
            let _ = io::stderr().write_all((escape_json(&text) + "\n").as_bytes());
        }
    }
}
