//! Describes the parameters of endpoints in Markdown. Those that many endpoints share are described
//! only once.

use std::collections::BTreeMap;

use yaml_serde::Value;

use super::{
    document::{description, items, text},
    schemas::type_of,
    syntax::{join, label, paragraphs, table},
};
use crate::openapi::extra_parameters::EXTENSION;

/// A parameter is common if at least this many endpoints describe it in the same words.
const USES_MIN: usize = 3;
const TITLES: [&str; 4] = ["Parameter", "In", "Type", "Description"];

type Row = [String; 4];

pub(super) struct CommonParameters(Vec<Row>);

impl CommonParameters {
    pub(super) fn of<'a>(operations: impl Iterator<Item = &'a Value>) -> Self {
        let mut uses = BTreeMap::<Row, usize>::new();
        for parameter in operations.flat_map(parameters) {
            *uses.entry(row(parameter)).or_default() += 1;
        }
        uses.retain(|_, count| *count >= USES_MIN);
        Self(uses.into_keys().collect())
    }

    pub(super) fn table(&self) -> String {
        table(&TITLES, self.0.iter().cloned())
    }

    /// Names the common parameters of an operation, and describes its others.
    pub(super) fn describe(&self, operation: &Value) -> String {
        let (common, own): (Vec<_>, Vec<_>) =
            parameters(operation).partition(|parameter| self.0.contains(&row(parameter)));
        let own = table(&TITLES, own.into_iter().map(row));
        if common.is_empty() {
            return own;
        }

        let names = common.iter().map(|parameter| label(text(&parameter["name"]), false));
        let link = "[Common parameters](#common-parameters)";
        paragraphs([format!("**{link}:** {}.", join(names, ", ")), own])
    }
}

fn parameters(operation: &Value) -> impl Iterator<Item = &Value> {
    items(&operation["parameters"]).chain(items(&operation[EXTENSION]))
}

fn row(parameter: &Value) -> Row {
    [
        label(text(&parameter["name"]), parameter["required"] == true),
        text(&parameter["in"]).to_owned(),
        type_of(&parameter["schema"]),
        description(parameter),
    ]
}
