//! The sequential model of a hash whose fields can have TTLs.
//!
//! The model has no clock. An absolute deadline has either passed long ago or will never be reached,
//! and a field with a relative TTL may expire between any two calls.

use std::collections::BTreeMap;

use serde_json::{Value, json};

/// The earliest of the deadlines that are never reached, which is in the year 3237.
pub(super) const FAR_DEADLINE_MS: u64 = 40_000_000_000_000;
/// A time before every test run, which is higher than any counter.
const PAST_MS: u64 = 1_000_000_000_000;
/// Replaces a deadline that depends on the clock in a reply.
pub(super) const SOON: &str = "soon";

pub(super) const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const TTL_CHANGED: i64 = 1;
const FIELD_DELETED: i64 = 2;

/// Returns whether a number in a reply is the deadline of a short TTL.
pub(super) fn is_soon(number: u64) -> bool {
    (PAST_MS..FAR_DEADLINE_MS).contains(&number)
}

/// When a field expires. The variants are in the order of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Deadline {
    /// A field that gets this deadline is deleted.
    Passed,
    Soon,
    Far(u64),
    Never,
}

impl Deadline {
    /// Parses the options of `HSETEX` and `HGETEX`. Returns `None` if they keep the TTL.
    fn of_options(options: &[&str]) -> Option<Self> {
        match options {
            ["PXAT", millis] => Some(Self::at(millis)),
            ["PX", _] => Some(Self::Soon),
            ["PERSIST"] => Some(Self::Never),
            _ => None,
        }
    }

    fn at(millis: &str) -> Self {
        match millis.parse() {
            Ok(millis @ FAR_DEADLINE_MS..) => Self::Far(millis),
            _ => Self::Passed,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Field {
    value: String,
    deadline: Deadline,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct HashModel {
    fields: BTreeMap<String, Field>,
    /// Whether the last field has expired, but the key has not been deleted yet.
    awaits_reclaiming: bool,
}

impl HashModel {
    pub(super) fn exists(&self) -> bool {
        self.awaits_reclaiming || !self.fields.is_empty()
    }

    /// Returns the states after one field has expired, or the emptied hash has been deleted.
    pub(super) fn after_expiry(&self) -> Vec<Self> {
        if self.awaits_reclaiming {
            return vec![Self::default()];
        }

        let expiring = self.fields.iter().filter(|(_, field)| field.deadline == Deadline::Soon);
        let states = expiring.map(|(name, _)| {
            let mut fields = self.fields.clone();
            fields.remove(name);
            Self { awaits_reclaiming: fields.is_empty(), fields }
        });
        states.collect()
    }

    /// Applies a command whose name starts with `H`, and returns its reply.
    pub(super) fn run(&mut self, command: &str, arguments: &[&str]) -> Value {
        if let Some(position) = arguments.iter().position(|word| *word == "FIELDS")
            && let (options, [_, _count, fields @ ..]) = arguments.split_at(position)
        {
            return self.run_on_fields(command, options, fields);
        }

        match (command, arguments) {
            ("HLEN", []) => json!(self.fields.len()),
            ("HMGET", names) => names.iter().map(|name| json!(self.value(name))).collect(),
            ("HSETNX", [name, _]) if self.value(name).is_some() => json!(0),
            ("HSET" | "HSETNX", [name, value]) => {
                let is_new = self.value(name).is_none();
                self.set(name, value, Some(Deadline::Never));
                json!(u8::from(is_new))
            }
            ("HINCRBY", [name, "1"]) => {
                let count: u64 = self.value(name).and_then(|count| count.parse().ok()).unwrap_or(0);
                self.set(name, &(count + 1).to_string(), None);
                json!(count + 1)
            }
            ("HDEL", names) => {
                json!(names.iter().filter_map(|name| self.fields.remove(*name)).count())
            }
            _ => json!(format!("the model does not know {command}")),
        }
    }

    /// Applies a command with a `FIELDS` list. `options` are the arguments in front of that list.
    fn run_on_fields(&mut self, command: &str, options: &[&str], fields: &[&str]) -> Value {
        if command == "HSETEX" {
            for [name, value] in fields.as_chunks().0 {
                self.set(name, value, Deadline::of_options(options));
            }
            return json!(1);
        }

        fields.iter().map(|name| self.run_on_field(command, options, name)).collect()
    }

    fn run_on_field(&mut self, command: &str, options: &[&str], name: &str) -> Value {
        let Some(Field { value, deadline }) = self.fields.get(name).cloned() else {
            return if command.starts_with("HGET") { Value::Null } else { json!(NO_FIELD) };
        };

        match (command, options, deadline) {
            ("HPEXPIRETIME" | "HPERSIST", [], Deadline::Never) => json!(NO_TTL),
            ("HPEXPIRETIME", [], Deadline::Far(millis)) => json!(millis),
            ("HPEXPIRETIME", [], _) => json!(SOON),
            ("HPERSIST", [], _) => json!(self.expire(name, Deadline::Never, &[])),
            ("HPEXPIRE", [_, condition @ ..], _) => {
                json!(self.expire(name, Deadline::Soon, condition))
            }
            ("HPEXPIREAT", [millis, condition @ ..], _) => {
                json!(self.expire(name, Deadline::at(millis), condition))
            }
            ("HGETEX", ..) => {
                self.set(name, &value, Deadline::of_options(options));
                json!(value)
            }
            ("HGETDEL", [], _) => {
                self.fields.remove(name);
                json!(value)
            }
            _ => json!(format!("the model does not know {command}")),
        }
    }

    /// Changes the deadline of a field if the condition holds, and returns the field's reply.
    fn expire(&mut self, name: &str, deadline: Deadline, condition: &[&str]) -> i64 {
        let Some(field) = self.fields.get_mut(name) else { return NO_FIELD };
        let is_met = match condition {
            ["NX"] => field.deadline == Deadline::Never,
            ["XX"] => field.deadline != Deadline::Never,
            ["GT"] => deadline > field.deadline,
            ["LT"] => deadline < field.deadline,
            _ => true,
        };
        if !is_met {
            return CONDITION_NOT_MET;
        }

        if deadline == Deadline::Passed {
            self.fields.remove(name);
            return FIELD_DELETED;
        }

        field.deadline = deadline;
        TTL_CHANGED
    }

    /// Sets a field. Without a deadline, the field keeps its TTL.
    fn set(&mut self, name: &str, value: &str, deadline: Option<Deadline>) {
        let current = self.fields.get(name).map_or(Deadline::Never, |field| field.deadline);
        let deadline = deadline.unwrap_or(current);
        if deadline == Deadline::Passed {
            self.fields.remove(name);
            return;
        }

        self.fields.insert(name.to_owned(), Field { value: value.to_owned(), deadline });
        self.awaits_reclaiming = false;
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(|field| field.value.as_str())
    }
}
