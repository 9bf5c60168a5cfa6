//! The options of an import, and the opening of the source that they name.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{anyhow, bail, ensure};
use encoding_rs::Encoding;

use super::{
    detect::detect_format,
    format::ImportFormat,
    input::{ImportInput, nothing_stored},
    loss::Loss,
    redis::{self, KeySelection, RedisDumpFormat, RedisLogin, RedisSource, SourceChanges},
    rows::options::RowOptions,
    source::ImportSource,
};
use crate::files::is_redis_url;

/// The options of an import. Call [`ImportOptions::open`] first, then [`ImportOptions::run`] or
/// [`ImportOptions::dry_run`].
#[derive(Debug)]
pub struct ImportOptions {
    /// The input file, or `-` for standard input.
    pub file: Option<PathBuf>,
    /// `None` detects the format from the content.
    pub format: Option<ImportFormat>,
    /// The encoding of an input that has no byte order mark.
    pub encoding: &'static Encoding,
    pub rows: RowOptions,
    /// Stores text values that contain a JSON document as JSON.
    pub detects_documents: bool,
    /// The URL of a Redis server to read from instead of a file.
    pub from_redis: Option<String>,
    /// The password for that server, if it needs one and the URL has none.
    pub redis_password: Option<String>,
    /// What to do about the writes that this server receives during the import.
    pub source_changes: SourceChanges,
    /// A glob pattern that selects the keys of a Redis server or dump.
    pub pattern: Option<String>,
    /// Accepts a destination with selected keys that a Redis server or dump lacks.
    pub keeps_extra_keys: bool,
    /// Additional certificates to trust when connecting to Redis.
    pub ca_file: Option<PathBuf>,
    /// Restores versions, revisions and timestamps along with the values.
    pub with_metadata: bool,
    /// Continues an interrupted import from its state file.
    pub resume: bool,
    /// The path of the state file. By default, it is next to the input file.
    pub state: Option<PathBuf>,
    /// Skips invalid entries instead of stopping at the first one.
    pub skip_invalid: bool,
    /// The losses that do not stop the import.
    pub accepted_losses: Vec<Loss>,
    /// How long to keep retrying while the server is unavailable.
    pub retry_for: Duration,
}

/// An input that has been opened and whose format is known.
pub struct OpenedSource(pub(super) ImportSource);

impl ImportOptions {
    /// Opens the input and detects its format.
    ///
    /// # Errors
    /// Fails if the input cannot be read or its format does not support the options.
    pub fn open(&self) -> anyhow::Result<OpenedSource> {
        let source = self.source()?;
        ensure!(
            self.pattern.is_none() || !matches!(source, ImportSource::Input(..)),
            "--match only applies to a Redis server or a Redis dump"
        );

        ensure!(
            !self.keeps_extra_keys || !matches!(source, ImportSource::Input(..)),
            "--keep-extra-keys only applies to a Redis server or a Redis dump; other imports always \
             keep such keys"
        );

        // A JSON dump of Redis cannot be resumed. However, it can look like NDJSON, so scripts may
        // pass --resume for it. Accept the option and start over instead of failing.
        let is_json_dump =
            matches!(source, ImportSource::RedisDump(_, RedisDumpFormat::Json(_), _));
        let asks_to_resume = self.resume || self.state.is_some();
        let needs_resumable_source = self.with_metadata || (asks_to_resume && !is_json_dump);
        ensure!(
            source.is_resumable() || !needs_resumable_source,
            "--resume, --state and --with-metadata are only supported for NDJSON and arrays of \
             items; omit them. It is safe to run the import again"
        );

        Ok(OpenedSource(source))
    }

    fn source(&self) -> anyhow::Result<ImportSource> {
        let selection = KeySelection {
            pattern: self.pattern.clone(),
            prefix: self.rows.prefix().to_owned(),
            // The source database that a `db<n>:` prefix moves, unless a Redis URL names another.
            moved_database: 0,
        };

        match (&self.from_redis, &self.file) {
            (Some(url), _) => {
                let redis = self.connect_to_redis(url)?;
                Ok(ImportSource::Redis(Box::new(redis), selection))
            }
            (None, Some(file)) => self.open_file(file, selection),
            (None, None) => bail!("specify a file, `-` for stdin, or --from-redis URL"),
        }
    }

    fn connect_to_redis(&self, url: &str) -> anyhow::Result<RedisSource> {
        let login = RedisLogin {
            url: url.to_owned(),
            password: self.redis_password.clone(),
            ca_file: self.ca_file.clone(),
        };
        let pattern = self.pattern.clone();
        let changes = self.source_changes;

        // Connect on a separate thread, because the connection uses blocking I/O.
        let connecting = std::thread::spawn(move || RedisSource::connect(login, pattern, changes));
        connecting.join().map_err(|_| anyhow!("the thread that connects to Redis panicked"))?
    }

    fn open_file(&self, file: &Path, selection: KeySelection) -> anyhow::Result<ImportSource> {
        ensure!(
            !is_redis_url(file),
            "the input is a Redis URL instead of a file; use --from-redis URL"
        );
        let mut input = ImportInput::open(file, self.encoding)?;

        let has_row_options = self.rows.key.is_some() || self.rows.has_csv_options();
        let may_be_dump =
            matches!(self.format, None | Some(ImportFormat::Ndjson)) && !has_row_options;
        if may_be_dump
            && let Some(format) = redis::detect_dump(&mut input).map_err(nothing_stored)?
        {
            return Ok(ImportSource::RedisDump(Box::new(input), format, selection));
        }

        let format =
            detect_format(&mut input, file, self.format, &self.rows).map_err(nothing_stored)?;
        Ok(ImportSource::Input(Box::new(input), format))
    }
}
