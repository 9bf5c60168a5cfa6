//! Decides whether an import starts from the beginning or resumes an interrupted run, and which
//! state file it uses.

use anyhow::{Context, ensure};
use kvstore_client::{Client, PageQuery};

use super::{
    options::ImportOptions,
    source::ImportSource,
    state::{self, ImportState},
};
use crate::{amount::ProgressTotal, frontend::MessageSink, resume_file::ResumeFile};

pub(super) struct StartingPoint {
    pub(super) state: ImportState,
    pub(super) file: Option<ResumeFile>,
    /// Whether the state was loaded from an interrupted import.
    pub(super) is_resumed: bool,
}

impl StartingPoint {
    pub(super) fn find(
        options: &ImportOptions,
        server: &str,
        source: &ImportSource,
    ) -> anyhow::Result<Self> {
        let file = state_file(options, source);
        let fresh_state = ImportState::new(server, options)?;

        if options.resume && source.is_resumable() {
            let saved_file = file.as_ref().context(
                "an import from stdin has no default state file; to use --resume, pass --state \
                 FILE on the first run too",
            )?;
            if let Some(state) = ImportState::load(saved_file)? {
                state.check(server, options)?;
                return Ok(Self { state, file, is_resumed: true });
            }
        }

        Ok(Self { state: fresh_state, file, is_resumed: false })
    }

    /// Fails if the import would continue in a store that has none of its earlier entries, such as a
    /// new one at the same address.
    pub(super) async fn check_store(
        &self,
        options: &ImportOptions,
        client: &Client,
    ) -> anyhow::Result<()> {
        const FORBIDDEN: u16 = 403;

        let totals = self.state.totals();
        if totals.entries <= totals.cached {
            return Ok(());
        }

        let query = PageQuery {
            prefix: options.rows.prefix.clone(),
            keys_only: true,
            page_entries_max: Some(1),
            ..PageQuery::default()
        };
        let mut pages = client.pages(&query);
        loop {
            let page = match pages.next_page().await {
                // A token that may only write can resume too.
                Err(error) if error.status() == Some(FORBIDDEN) => return Ok(()),
                page => page?,
            };

            ensure!(
                page.is_some(),
                "the store has none of the entries that the interrupted import has stored; start \
                 over without --resume"
            );
            if page.is_some_and(|entries| !entries.is_empty()) {
                return Ok(());
            }
        }
    }

    /// Tells the user where the import starts, if the user may expect it to resume.
    pub(super) fn announce(&self, options: &ImportOptions, messages: &dyn MessageSink) {
        if self.is_resumed {
            let line = self.state.input_totals().lines;
            messages.show(&format!("resuming after line {line}"));
        } else if options.resume {
            messages.show("found no interrupted import of this input; starting from the beginning");
        } else if let Some(file) = &self.file
            && let Ok(Some(_)) = ImportState::load(file)
        {
            messages.show(
                "an earlier import of this input was interrupted; starting from the beginning \
                 because --resume was not given",
            );
        }
    }

    /// Saves the state, and continues without a state file if that fails.
    pub(super) fn drop_unwritable_file(&mut self, messages: &dyn MessageSink) {
        if let Some(file) = &self.file
            && let Err(error) = self.state.save(file)
        {
            messages.show(&format!(
                "{error:#}; without a state file, an interrupted import must start over"
            ));
            self.file = None;
        }
    }
}

/// Returns the state file. By default it is stored next to a regular input file. A pipe has no
/// default, because its data cannot be read again.
fn state_file(options: &ImportOptions, source: &ImportSource) -> Option<ResumeFile> {
    if !source.is_resumable() {
        return None;
    }

    let is_regular_file = matches!(source.total(), ProgressTotal::Bytes(_));
    match (&options.state, &options.file) {
        (Some(path), _) => Some(ResumeFile::at(path.clone())),
        (None, Some(file)) if is_regular_file => Some(state::default_state_file(file)),
        _ => None,
    }
}
