//! The sequential model of the commands in `commands`.
//!
//! A blocking command behaves like its last attempt, so a timeout claims that there was nothing to
//! take at some moment. A key with a TTL may expire between any two calls, but must then stay
//! expired. The single-key histories check that keys do not expire early. `field_ttls` models hashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde_json::{Value, json};

use super::commands::{self, ADMITTED_MAX};
use super::episode::ModelCall;
use super::field_ttls::HashModel;
use crate::linear::{CompletedOperation, Model};

/// The beginnings of the errors that the model predicts.
pub(super) const MODELED_ERRORS: [&str; 4] = [NO_KEY, NO_GROUP, GROUP_EXISTS, ID_TOO_LOW];
const NO_KEY: &str = "ERR no such key";
const NO_GROUP: &str = "NOGROUP";
const GROUP_EXISTS: &str = "BUSYGROUP";
const ID_TOO_LOW: &str = "ERR The ID specified in XADD is equal or smaller";

#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Keyspace(BTreeMap<String, Contents>);

/// The contents of a key. Its type is not recorded, because an episode uses only one type.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Contents {
    /// The elements of a list, the value of a string, or the requests that a limiter has admitted.
    elements: VecDeque<String>,
    /// The members or stream IDs, each with its score or value.
    members: BTreeMap<String, String>,
    hash: HashModel,
    last_id: Option<String>,
    group: Option<ConsumerGroup>,
    has_ttl: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct ConsumerGroup {
    last_delivered: String,
    pending: BTreeSet<String>,
}

impl Model for Keyspace {
    type Call = ModelCall;
    type Outcome = Value;

    fn after(&self, operation: &CompletedOperation<Self>) -> Option<Self> {
        let mut next = self.clone();
        (next.call(&operation.call) == operation.outcome).then_some(next)
    }

    fn after_pending(&self, call: &ModelCall, _invoked: u64) -> Option<Self> {
        let mut next = self.clone();
        next.call(call);
        (next != *self).then_some(next)
    }

    fn after_expiry(&self, _by: u64) -> impl IntoIterator<Item = Self> {
        let mut states = Vec::new();
        for (key, contents) in &self.0 {
            if contents.has_ttl {
                states.push(self.with(key, Contents::default()));
            }
            for hash in contents.hash.after_expiry() {
                states.push(self.with(key, Contents { hash, ..contents.clone() }));
            }
        }
        states
    }

    fn is_read(CompletedOperation { call, outcome, .. }: &CompletedOperation<Self>) -> bool {
        match call {
            // These two commands also reply with 0 if they overwrite a member.
            ModelCall::Command(command) if outcome == 0 => {
                !matches!(commands::name(command), "HSET" | "ZADD")
            }
            _ => outcome.is_null() || call.is_read(),
        }
    }
}

impl Keyspace {
    /// Applies a call and returns its reply.
    pub(super) fn call(&mut self, call: &ModelCall) -> Value {
        let mut run = |command: &String| {
            let reply = self.run(&Vec::from_iter(command.split(' ')));
            self.0.retain(|_, contents| contents.exists());
            reply.unwrap_or_default()
        };
        match call {
            ModelCall::Command(command) => run(command),
            _ => call.commands().iter().map(run).collect(),
        }
    }

    /// Returns `None` for a null reply.
    fn run(&mut self, words: &[&str]) -> Option<Value> {
        Some(match *words {
            ["DEL", ref keys @ ..] => {
                json!(keys.iter().filter_map(|key| self.0.remove(*key)).count())
            }
            ["EXISTS", ref keys @ ..] => {
                json!(keys.iter().filter_map(|key| self.0.get(*key)).count())
            }
            ["PEXPIRE", key, "0"] => self.run(&["DEL", key])?,
            ["COPY", _, to] if self.0.contains_key(to) => flag(false),
            ["COPY", from, to, ..] => {
                let Some(contents) = self.0.get(from) else { return Some(flag(false)) };
                *self.key(to) = contents.clone();
                flag(true)
            }
            ["RENAME", from, to] => {
                let Some(contents) = self.0.remove(from) else { return Some(json!(NO_KEY)) };
                *self.key(to) = contents;
                json!("OK")
            }
            ["MGET", ref keys @ ..] => keys.iter().map(|key| self.run(&["GET", key])).collect(),
            [name @ ("BLPOP" | "BRPOP"), ref keys @ .., _] => {
                let key = keys.iter().find(|key| self.0.contains_key(**key))?;
                json!([key, self.run(&[name.strip_prefix('B')?, key])])
            }
            ["LMOVE" | "BLMOVE", from, to, "RIGHT", "LEFT", ..] => {
                let element = self.key(from).elements.pop_back()?;
                self.key(to).elements.push_front(element.clone());
                json!(element)
            }
            ["SMOVE", from, to, member] => {
                let moved = self.key(from).members.remove_entry(member);
                self.key(to).members.extend(moved.clone());
                flag(moved.is_some())
            }
            ["BZPOPMIN", key, _] => {
                let [member, score] = self.key(key).pop_min()?;
                json!([key, member, score])
            }
            ["XGROUP", "CREATE", key, ..] => {
                let group = &mut self.key(key).group;
                let reply = if group.is_some() { GROUP_EXISTS } else { "OK" };
                group.get_or_insert_default();
                json!(reply)
            }
            ["XREADGROUP", .., key, ">"] => {
                let Contents { members, group: Some(group), .. } = self.key(key) else {
                    return Some(json!(NO_GROUP));
                };
                let (id, value) = members.iter().find(|(id, _)| **id > group.last_delivered)?;
                group.last_delivered.clone_from(id);
                group.pending.insert(id.clone());
                json!([[key, [[id, ["field", value]]]]])
            }
            [name, key, ref arguments @ ..] => self.key(key).run(name, arguments),
            _ => return None,
        })
    }

    /// Returns a copy in which one key has other contents.
    fn with(&self, key: &str, contents: Contents) -> Self {
        let mut next = self.clone();
        *next.key(key) = contents;
        next.0.retain(|_, contents| contents.exists());
        next
    }

    fn key(&mut self, key: &str) -> &mut Contents {
        self.0.entry(key.to_owned()).or_default()
    }
}

impl Contents {
    fn run(&mut self, name: &str, arguments: &[&str]) -> Value {
        match (name, arguments) {
            ("PEXPIRE", _) => {
                self.has_ttl = true;
                flag(self.exists())
            }
            ("PERSIST", _) => flag(std::mem::take(&mut self.has_ttl)),
            ("GET", _) => json!(self.elements.front()),
            ("SET", &[value]) => {
                *self = Self { elements: [value.to_owned()].into(), ..Self::default() };
                json!("OK")
            }
            ("INCR", _) => {
                let count = self.elements.pop_front().map_or(0, |count| count.parse().unwrap_or(0));
                self.elements.push_front((count + 1).to_string());
                json!(count + 1)
            }
            ("SETNX", _) if self.exists() => json!(0),
            ("LPUSH" | "SETNX", &[value]) => {
                self.elements.push_front(value.to_owned());
                json!(self.len())
            }
            ("RPUSH", &[value]) => {
                self.elements.push_back(value.to_owned());
                json!(self.len())
            }
            ("LPOP" | "GETDEL", _) => json!(self.elements.pop_front()),
            ("RPOP", _) => json!(self.elements.pop_back()),
            ("LRANGE", _) => json!(self.elements),
            ("SCARD" | "ZCARD" | "XLEN", _) => json!(self.len()),
            ("SADD", [member]) => flag(self.add(member, "")),
            ("ZADD", [score, member]) => flag(self.add(member, score)),
            ("SREM" | "ZREM" | "XDEL", members) => {
                json!(members.iter().filter_map(|member| self.members.remove(*member)).count())
            }
            ("SMISMEMBER", members) => {
                members.iter().map(|member| flag(self.members.contains_key(*member))).collect()
            }
            ("ZPOPMIN", _) => self.pop_min().into_iter().flatten().collect(),
            ("ZRANGE", _) => {
                let mut rest = self.clone();
                std::iter::from_fn(|| rest.pop_min()).flatten().collect()
            }
            ("LIMIT", _) if self.len() >= ADMITTED_MAX => Value::Null,
            // Each call gets its own `TIME`, so it always adds a member.
            ("LIMIT", _) => self.run("RPUSH", &["request"]),
            ("ZREMRANGEBYRANK", ["0", "1"]) => {
                json!(self.elements.drain(..self.len().min(2)).count())
            }
            _ if name.starts_with('H') => self.hash.run(name, arguments),
            _ => self.run_on_stream(name, arguments),
        }
    }

    fn run_on_stream(&mut self, name: &str, arguments: &[&str]) -> Value {
        match (name, arguments, &mut self.group) {
            ("XADD", &[id, ..], _) if Some(id) <= self.last_id.as_deref() => json!(ID_TOO_LOW),
            ("XADD", &[id, _, value], _) => {
                self.add(id, value);
                json!(self.last_id.insert(id.to_owned()))
            }
            ("XRANGE", ..) => {
                self.members.iter().map(|(id, value)| json!([id, ["field", value]])).collect()
            }
            ("XACK", _, None) => json!(0),
            ("XACK", [_, ids @ ..], Some(group)) => {
                json!(ids.iter().filter(|id| group.pending.remove(**id)).count())
            }
            ("XPENDING", _, None) => json!(NO_GROUP),
            ("XPENDING", _, Some(ConsumerGroup { pending, .. })) => {
                let count = pending.len();
                let consumers = (count > 0).then(|| json!([["worker", count.to_string()]]));
                json!([count, pending.first(), pending.last(), consumers])
            }
            _ => json!(format!("the model does not know {name}")),
        }
    }

    /// Returns whether the member is new.
    fn add(&mut self, member: &str, value: &str) -> bool {
        self.members.insert(member.to_owned(), value.to_owned()).is_none()
    }

    fn pop_min(&mut self) -> Option<[String; 2]> {
        let member = self.members.iter().min_by_key(|(_, score)| *score)?.0.clone();
        self.members.remove_entry(&member).map(Into::into)
    }

    fn len(&self) -> usize {
        self.elements.len() + self.members.len()
    }

    /// Only a stream can exist without any elements.
    fn exists(&self) -> bool {
        self.len() > 0 || self.hash.exists() || self.last_id.is_some() || self.group.is_some()
    }
}

impl fmt::Display for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys =
            self.0.iter().map(|(key, Contents { elements, members, hash, group, has_ttl, .. })| {
                let values = if hash.exists() {
                    format!("{hash:?}")
                } else if members.is_empty() {
                    json!(elements).to_string()
                } else {
                    json!(members).to_string()
                };
                let group = group.as_ref().map(|group| format!(" {group:?}")).unwrap_or_default();
                format!("{key} = {values}{group}{}", if *has_ttl { " with a TTL" } else { "" })
            });
        write!(f, "{{{}}}", Vec::from_iter(keys).join(", "))
    }
}

fn flag(is_set: bool) -> Value {
    json!(u8::from(is_set))
}
