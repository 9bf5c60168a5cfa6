//! The optional lines of the `IDENTITY` file, which record where a store's data came from. A log
//! record is written as its number and its [incarnation](crate::log::wal):
//!
//! ```text
//! restored from <store> at revision <n>   the source of a restored backup
//! made from <store>                       an earlier store that this data descends from
//! continues record <record>               the last record restored from an archive
//! abandons record <record>                the end of the history that a restore discarded
//! revisions continue above <n>            the highest revision that others may have issued
//! keeps tokens                            the restore kept the API tokens
//! begun at record <record>                the last record when a cluster was bootstrapped
//! ```

use kvstore_types::Revision;

use crate::log::wal::RecordId;

const RESTORED_FROM: &str = "restored from ";
const AT_REVISION: &str = " at revision ";
const MADE_FROM: &str = "made from ";
const CONTINUES: &str = "continues record ";
const ABANDONS: &str = "abandons record ";
const REVISION_FLOOR: &str = "revisions continue above ";
const KEEPS_TOKENS: &str = "keeps tokens";
const BOOTSTRAPPED_AT: &str = "begun at record ";

/// Whether a restored store keeps the API tokens of the original store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenPolicy {
    #[default]
    Drop,
    Keep,
}

/// The earlier stores that this data descends from. The lineage determines whether this store may
/// continue their archive.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lineage {
    /// The names that identify the earlier stores in an archive.
    pub(crate) origins: Vec<String>,
    /// The last record that was restored from an archive, identified by the ID that it has in the
    /// archive.
    pub(crate) continued: Option<RecordId>,
    /// The last record of the history that a point-in-time restore discarded.
    pub(crate) abandoned: Option<RecordId>,
    /// Other stores may have issued revisions up to this one, so the restored store skips past it.
    pub(crate) revision_floor: Option<Revision>,
    pub(crate) tokens: TokenPolicy,
}

impl Lineage {
    pub(crate) fn parse(text: &str) -> Self {
        let origins = text.lines().filter_map(parse_origin).map(str::to_owned).collect();
        let revision_floor =
            text.lines().find_map(|line| line.strip_prefix(REVISION_FLOOR)?.trim().parse().ok());
        let keeps_tokens = text.lines().any(|line| line.trim() == KEEPS_TOKENS);

        Self {
            origins,
            continued: parse_record_id(text, CONTINUES),
            abandoned: parse_record_id(text, ABANDONS),
            revision_floor: revision_floor.map(Revision),
            tokens: if keeps_tokens { TokenPolicy::Keep } else { TokenPolicy::Drop },
        }
    }

    /// Formats the lineage as lines of an identity file.
    pub(crate) fn lines(&self) -> String {
        let mut text = String::new();
        for origin in &self.origins {
            text += &format!("{MADE_FROM}{origin}\n");
        }

        if let Some(record) = self.continued {
            text += &record_id_line(CONTINUES, record);
        }
        if let Some(record) = self.abandoned {
            text += &record_id_line(ABANDONS, record);
        }

        if let Some(revision) = self.revision_floor {
            text += &format!("{REVISION_FLOOR}{revision}\n");
        }
        if self.tokens == TokenPolicy::Keep {
            text += &format!("{KEEPS_TOKENS}\n");
        }
        text
    }
}

pub(crate) fn restored_line(from: &str, revision: Revision) -> String {
    format!("{RESTORED_FROM}{from}{AT_REVISION}{revision}\n")
}

pub(crate) fn restored_at(text: &str) -> Option<Revision> {
    let line = text.lines().find(|line| line.starts_with(RESTORED_FROM))?;
    let (_, revision) = line.rsplit_once(AT_REVISION)?;
    revision.trim().parse().ok().map(Revision)
}

pub(super) fn bootstrap_line(end: RecordId) -> String {
    record_id_line(BOOTSTRAPPED_AT, end)
}

/// Returns the last log record that the data contained when a cluster was bootstrapped from it.
pub(crate) fn bootstrap_record(text: &str) -> Option<RecordId> {
    parse_record_id(text, BOOTSTRAPPED_AT)
}

/// Returns the name of the earlier store if the line names one.
fn parse_origin(line: &str) -> Option<&str> {
    let rest = line.strip_prefix(RESTORED_FROM).or(line.strip_prefix(MADE_FROM))?;
    rest.split(' ').next()
}

fn record_id_line(prefix: &str, RecordId { number, incarnation }: RecordId) -> String {
    format!("{prefix}{number} {incarnation}\n")
}

fn parse_record_id(text: &str, prefix: &str) -> Option<RecordId> {
    let fields = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    let (number, incarnation) = fields.trim().split_once(' ')?;
    Some(RecordId { number: number.parse().ok()?, incarnation: incarnation.parse().ok()? })
}
