//! Scans and exports every type of collection during random writes and renames, and compares the
//! results with a model.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader},
    process::Stdio,
};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use crate::support::{
    collections::{KINDS, items, scan, succeed},
    resp_client::{RespClient, WireReply, start},
    running::{ServerProcess, expect_exit, kvstore, text},
};

/// With these sizes, a collection has several pages in a scan and in an export.
const LENGTH: usize = 400;
const LONG_MEMBER_BYTES: usize = 9_000;

/// A member's number and its score or value, which is 0 for a list or set.
type Element = (usize, usize);

/// The states that the key `live` has had since a read began. The last one is current.
struct Model {
    kind: &'static str,
    random: StdRng,
    states: Vec<Vec<Element>>,
    last_member: usize,
}

impl Model {
    fn create(kind: &'static str, seed: u64, wire: &mut RespClient) -> Self {
        let random = StdRng::seed_from_u64(seed);
        let mut model = Self { kind, random, states: Vec::new(), last_member: LENGTH };
        let elements = (1..=LENGTH).map(|member| (member, model.value())).collect();
        model.replace(wire, elements);
        model
    }

    /// Half of the values are equal, so that a sorted set has ties.
    fn value(&mut self) -> usize {
        let is_zero = matches!(self.kind, "list" | "set") || self.random.random();
        if is_zero { 0 } else { self.random.random_range(0..1_000) }
    }

    /// Returns the commands that add and remove an element.
    fn commands(&self, key: &str, (number, value): Element) -> (String, String) {
        let member =
            format!("{number}{}", "x".repeat(if number % 3 == 0 { LONG_MEMBER_BYTES } else { 0 }));
        match self.kind {
            "list" => (format!("RPUSH {key} {member}"), format!("LREM {key} 0 {member}")),
            "set" => (format!("SADD {key} {member}"), format!("SREM {key} {member}")),
            "zset" => (format!("ZADD {key} {value} {member}"), format!("ZREM {key} {member}")),
            "hash" => (format!("HSET {key} {member} {value}"), format!("HDEL {key} {member}")),
            _ => (format!("XADD {key} {number} {member} {value}"), format!("XDEL {key} {number}")),
        }
    }

    fn replace(&mut self, wire: &mut RespClient, mut elements: Vec<Element>) {
        if self.kind != "stream" {
            elements.shuffle(&mut self.random);
        }
        let adds: Vec<_> =
            elements.iter().map(|element| self.commands("next", *element).0).collect();
        succeed(wire, &format!("MULTI; {}; EXEC; RENAME next live", adds.join("; ")));
        self.states.push(elements);
    }

    /// Makes one atomic change.
    fn change(&mut self, wire: &mut RespClient) {
        let mut elements = self.states.last().expect("a state").clone();
        if self.random.random_ratio(1, 3) {
            return self.replace(wire, elements);
        }
        let mut commands = Vec::new();
        for _ in 0..20 {
            let removed = elements.remove(self.random.random_range(0..elements.len()));
            self.last_member += 1;
            let is_moved = self.kind != "stream" && self.random.random();
            let added = (if is_moved { removed.0 } else { self.last_member }, self.value());
            commands.extend([self.commands("live", removed).1, self.commands("live", added).0]);
            elements.push(added);
        }
        succeed(wire, &format!("MULTI; {}; EXEC", commands.join("; ")));
        self.states.push(elements);
    }

    /// Checks the result of a read, and begins the next read.
    fn check(&mut self, found: &[Element], case: &str) {
        let members = |elements: &[Element]| {
            elements.iter().map(|(member, _)| *member).collect::<BTreeSet<_>>()
        };
        let constant = self.states.iter().map(|state| members(state)).reduce(|a, b| &a & &b);
        let missed = &constant.expect("a state") - &members(found);
        assert!(missed.is_empty(), "{case} missed {missed:?}");
        let ever: BTreeSet<_> = self.states.iter().flatten().collect();
        assert!(found.iter().all(|element| ever.contains(element)), "{case} invented an element");
        assert_eq!(members(found).len(), found.len(), "{case} repeated a member");
        assert!(self.kind != "list" || self.states.iter().any(|state| state == found), "{case}");
        self.states.drain(..self.states.len() - 1);
    }
}

fn number(text: &str) -> usize {
    text.trim_end_matches('x').parse().unwrap_or(0)
}

fn read_whole(wire: &mut RespClient, kind: &str) -> Vec<Element> {
    let command = match kind {
        "list" => "LRANGE live 0 -1",
        "set" => "SMEMBERS live",
        "zset" => "ZRANGE live 0 -1 WITHSCORES",
        "hash" => "HGETALL live",
        _ => "XRANGE live - +",
    };
    let replies = items(wire.call(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
    let flatten = |reply| match reply {
        WireReply::List(_, mut entry) => items(entry.remove(1)),
        reply => vec![reply],
    };
    let mut numbers = replies.into_iter().flat_map(flatten).map(|reply| number(&reply.to_string()));
    let has_values = !matches!(kind, "list" | "set");
    std::iter::from_fn(|| Some((numbers.next()?, if has_values { numbers.next()? } else { 0 })))
        .collect()
}

/// Calls `change` while the export is blocked on its pipe after the first page, and again during a
/// second attempt.
fn export(server: &ServerProcess, mut change: impl FnMut()) -> String {
    let mut command = kvstore(&["export", "--allow-changes", "--url", &server.url]);
    let mut child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("an export");
    let mut pipe = BufReader::new(child.stdout.take().expect("a pipe"));
    let (mut lines, mut changes) = (String::new(), 0);
    while !pipe.fill_buf().expect("output").is_empty() {
        if changes < 2 && (lines.is_empty() || lines.ends_with("[]}}\n")) {
            change();
            changes += 1;
        }
        pipe.read_line(&mut lines).expect("a line");
    }
    let output = child.wait_with_output().expect("the export exits");
    assert!(output.status.success(), "{}", text(&output.stderr));
    lines
}

#[test]
fn scans_and_exports_match_a_model_during_writes_and_renames() {
    // The value limit makes the export read the hash in pages too.
    let flags = ["--collection-page-bytes", "256", "--max-value-bytes", "100000"];
    let ((source, _source_dir), (target, _target_dir)) = (start(&flags), start(&[]));
    let [mut wire, mut imported] = [&source, &target].map(RespClient::connect);
    for (seed, kind) in (0..20).zip(KINDS.into_iter().cycle()) {
        let mut model = Model::create(kind, seed, &mut wire);
        if !matches!(kind, "list" | "stream") {
            let mut found = Vec::new();
            scan(&mut wire, kind, "live", |wire, page| {
                found.extend(page.iter().map(|(member, value)| (number(member), number(value))));
                model.change(wire);
            });
            model.check(&found, &format!("the scan of a {kind} with seed {seed}"));
        }
        let lines = export(&source, || model.change(&mut wire));
        expect_exit(&target.client(&["import", "-"], lines.as_bytes()), 0);
        model.check(
            &read_whole(&mut imported, kind),
            &format!("the export of a {kind} with seed {seed}"),
        );
    }
}
