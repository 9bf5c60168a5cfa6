//! Collects the field names of the exported documents, in order of first occurrence, for use as CSV
//! columns.

use foldhash::HashMap;
use kvstore_client::RawPage;

use super::line::{ExportLine, LineContent};
use crate::{
    json::RawFields,
    limits::{EXPORT_COLUMN_NAME_BYTES_MAX, EXPORT_COLUMNS_MAX},
};

#[derive(Default)]
pub(super) struct ExportColumns {
    names: Vec<String>,
    positions: HashMap<String, usize>,
}

impl ExportColumns {
    pub(super) fn from_names(names: Vec<String>) -> Self {
        let positions = names.iter().cloned().zip(0..).collect();
        Self { names, positions }
    }

    /// Adds the field names of the documents in a page.
    pub(super) fn add_page(mut self, page: &RawPage) -> anyhow::Result<Self> {
        let mut line = Vec::new();
        for value in page.values()?.iter() {
            line.clear();
            value.write(&mut line);

            // Only a JSON object has fields.
            if let LineContent::Document(document) = ExportLine::parse(&line)?.content
                && let Some(RawFields(fields)) = RawFields::parse(&document)
            {
                for (name, _) in fields {
                    self.add(name);
                }
            }
        }
        Ok(self)
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.positions.get(name).copied()
    }

    /// Adds a column, unless it exists already or the header cannot hold it.
    fn add(&mut self, name: String) {
        let has_room = self.names.len() < EXPORT_COLUMNS_MAX;
        if has_room && !self.positions.contains_key(&name) && fits_header(&name) {
            self.positions.insert(name.clone(), self.names.len());
            self.names.push(name);
        }
    }
}

/// Returns whether a field name survives a round trip through the CSV header. An import trims names
/// and expects the header on a single line.
fn fits_header(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= EXPORT_COLUMN_NAME_BYTES_MAX
        && name.trim() == name
        && !name.contains(['\r', '\n', '\0'])
}
