//! Classifies what an import would lose or guess, for all formats.
//!
//! A reader only states what it has found in an entry ([`DataLoss`]). This file gives each finding its
//! name ([`Loss`]) and its messages. The import refuses a loss unless `--accept-loss` names it.
//!
//! An invalid entry is a different matter, because it cannot be stored at all. So is an entry that is
//! unusual but stored as it is written, which only causes a warning.

use super::record::display::display_key;

/// A kind of loss that the user can accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    ExtraFields,
    RepeatedKeys,
    TimeZones,
    Nulls,
    Escapes,
    Metadata,
    EmptyValues,
    UnseenKeys,
    OtherMasters,
    MemberTtls,
    Functions,
    EvictedKeys,
}

impl Loss {
    pub const ALL: [Self; 12] = [
        Self::ExtraFields,
        Self::RepeatedKeys,
        Self::TimeZones,
        Self::Nulls,
        Self::Escapes,
        Self::Metadata,
        Self::EmptyValues,
        Self::UnseenKeys,
        Self::OtherMasters,
        Self::MemberTtls,
        Self::Functions,
        Self::EvictedKeys,
    ];

    /// Returns the value of `--accept-loss`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ExtraFields => "extra-fields",
            Self::RepeatedKeys => "repeated-keys",
            Self::TimeZones => "time-zones",
            Self::Nulls => "nulls",
            Self::Escapes => "escapes",
            Self::Metadata => "metadata",
            Self::EmptyValues => "empty-values",
            Self::UnseenKeys => "unseen-keys",
            Self::OtherMasters => "other-masters",
            Self::MemberTtls => "member-ttls",
            Self::Functions => "functions",
            Self::EvictedKeys => "evicted-keys",
        }
    }

    /// Says what the import does if this loss is accepted.
    #[must_use]
    pub const fn help(self) -> &'static str {
        match self {
            Self::ExtraFields => "Drop unknown columns and fields, and columns without a name",
            Self::RepeatedKeys => "Keep only the last of several different rows with the same key",
            Self::TimeZones => "Read an expiry time without a time zone as UTC",
            Self::Nulls => "Store the cell `NULL` of `mysql --batch` as a null",
            Self::Escapes => "Store a value as written although an export may have encoded it",
            Self::Metadata => "Drop etcd's leases, Consul's flags and Cloudflare's metadata",
            Self::EmptyValues => "Store empty values for an etcd export that has only keys",
            Self::UnseenKeys => "Import a source that may show only some of its keys",
            Self::OtherMasters => "Import only one of the masters of a Redis cluster",
            Self::MemberTtls => "Import a server that does not show when members expire",
            Self::Functions => "Import a Redis server whose function libraries cannot be read",
            Self::EvictedKeys => "Import a Redis server that evicts keys in the meantime",
        }
    }

    /// Returns the end of a message that refuses this loss.
    pub(super) fn advice(self) -> String {
        format!("use --accept-loss {}", self.name())
    }
}

/// What storing one entry would drop or guess.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DataLoss {
    UnknownColumn(String),
    /// The column has this number, which starts at 1.
    UnnamedColumn(usize),
    UnknownField(String),
    /// The entry overwrites a different one of the same input.
    KeyReplaced,
    /// The entry differs from an earlier one that it does not overwrite, because it has expired or
    /// the import restores metadata.
    KeyRepeated,
    NoTimeZone,
    AmbiguousNull,
    /// An export's CSV file has lost the column that tells which apostrophes are escapes.
    Apostrophe,
    /// An ordinary item follows a Consul entry, so it may be one that lacks `flags`.
    NotConsul,
    EtcdLease,
    ConsulScope,
    ConsulFlags,
    ConsulSession,
    CloudflareMetadata,
}

impl DataLoss {
    pub(super) const fn kind(&self) -> Loss {
        match self {
            Self::UnknownColumn(_) | Self::UnnamedColumn(_) | Self::UnknownField(_) => {
                Loss::ExtraFields
            }
            Self::KeyReplaced | Self::KeyRepeated => Loss::RepeatedKeys,
            Self::NoTimeZone => Loss::TimeZones,
            Self::AmbiguousNull => Loss::Nulls,
            Self::Apostrophe | Self::NotConsul => Loss::Escapes,
            Self::EtcdLease
            | Self::ConsulScope
            | Self::ConsulFlags
            | Self::ConsulSession
            | Self::CloudflareMetadata => Loss::Metadata,
        }
    }

    /// Returns the message that refuses the entry with this key.
    pub(super) fn refusal(&self, key: &[u8]) -> String {
        let not_kept =
            |what: &str| format!("has {what}, which kvstore cannot keep; to store only its value");
        let unknown = |what: String| {
            format!("has {what}; to store whole rows as documents, use --key, and to drop it")
        };

        let cause = match self {
            Self::UnknownColumn(name) => unknown(format!(
                "a cell in a column that is unknown, {}",
                display_key(name.as_bytes())
            )),
            Self::UnknownField(name) => {
                unknown(format!("the unknown field {}", display_key(name.as_bytes())))
            }
            Self::UnnamedColumn(number) => format!(
                "has a cell in a column that has no name; name column {number} in the header, or \
                 to drop it"
            ),
            Self::KeyReplaced => "has the same key as an earlier row; to keep only the last row \
                                  for each key"
                .into(),
            Self::KeyRepeated => "has the same key as an earlier row; to continue anyway".into(),
            Self::NoTimeZone => "has an expiry time without a time zone; add one, such as Z or \
                                 +01:00, or to read the time as UTC"
                .into(),
            Self::AmbiguousNull => "has the cell NULL, which `mysql --batch` writes both for a \
                                    null and for that word; to store the word, use --format \
                                    postgres, and to store a null"
                .into(),
            Self::Apostrophe => "has a cell that starts with an apostrophe, which an export may \
                                 have added; restore the export's last column, `guard`, or to \
                                 keep the apostrophe"
                .into(),
            Self::NotConsul => "does not have the Consul format of the first entry; to decode its \
                                value as base64, use --format consul, and to store the value \
                                unchanged"
                .into(),
            Self::EtcdLease => "has a lease, whose expiry time etcdctl does not export; to store \
                                it permanently"
                .into(),
            Self::ConsulScope => not_kept("a namespace or partition"),
            Self::ConsulFlags => not_kept("flags"),
            Self::ConsulSession => not_kept("a session lock"),
            Self::CloudflareMetadata => not_kept("metadata"),
        };
        format!("the entry {} {cause}, {}", display_key(key), self.kind().advice())
    }

    /// Returns the text that follows the number of entries that were stored with this loss.
    pub(super) const fn warning(&self) -> &'static str {
        match self {
            Self::UnknownColumn(_) | Self::UnnamedColumn(_) => {
                "had cells in unrecognized columns, which were not kept"
            }
            Self::UnknownField(_) => "had unknown fields, which were not kept",
            Self::KeyReplaced => "replaced an earlier row with the same key",
            Self::KeyRepeated => "repeated the key of an earlier row",
            Self::NoTimeZone => {
                "had an expiry time without a time zone, which was interpreted as UTC"
            }
            Self::AmbiguousNull => "had the cell NULL, which was stored as a null",
            Self::Apostrophe => "had a cell that starts with an apostrophe, which was kept",
            Self::NotConsul => {
                "did not have the Consul format of the first entry, so the value was not decoded"
            }
            Self::EtcdLease => {
                "had a lease, which was dropped because etcdctl does not export its expiry time"
            }
            Self::ConsulScope => "had a namespace or partition, which was dropped",
            Self::ConsulFlags => "had flags, which were dropped",
            Self::ConsulSession => "had a session lock, which was dropped",
            Self::CloudflareMetadata => "had metadata, which was dropped",
        }
    }
}
