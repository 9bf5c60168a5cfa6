//! Prints the elements of a list, set, sorted set or stream for `kvstore get`.

use std::{fs::File, io::Write, path::Path};

use anyhow::{Context, ensure};
use kvstore_client::{Client, CollectionSummary, ElementsResponse};
use kvstore_text::escape_json;
use kvstore_transfer::write_error_message;
use kvstore_types::{CollectionKind, Key, limits::ELEMENTS_MAX};

use crate::{
    client_args::hints::explain,
    commands::key_args::KeySyntaxArgs,
    terminal::{escapes::show_binary, output, streams},
};

pub(super) struct CollectionReader<'a> {
    pub(super) client: &'a Client,
    pub(super) key: &'a Key,
    /// Provides the error for a key that no longer exists.
    pub(super) syntax: &'a KeySyntaxArgs,
}

impl CollectionReader<'_> {
    /// Returns whether the key holds a collection. Only the media type identifies a collection, and
    /// a raw read does not return it. If `value` looks like a collection, this function therefore
    /// reads the entry again to get its media type.
    pub(super) async fn is_collection(&self, value: &[u8]) -> anyhow::Result<bool> {
        // The values of all kinds of collections have the same shape, so any kind works here.
        let assumed_type = CollectionKind::List.media_type();
        let looks_like_collection =
            CollectionSummary::of(Some(assumed_type.as_str()), value).is_some();
        if !looks_like_collection {
            return Ok(false);
        }

        let entry = self.client.get(self.key).await.map_err(explain)?;
        let entry = entry.ok_or_else(|| self.syntax.not_found(self.key))?;
        Ok(CollectionSummary::of(entry.content_type.as_deref(), value).is_some())
    }

    /// Writes one line for each element of the collection, to `file` or else to stdout.
    pub(super) async fn write_elements(&self, file: Option<&Path>) -> anyhow::Result<()> {
        let mut destination = ElementDestination::open(file)?;

        let mut page = self.read_page(None).await?;
        let kind = page.kind;
        let first_revision = page.revision;
        destination.write(&page)?;

        while let Some(cursor) = page.next_cursor
            && destination.has_reader()
        {
            page = self.read_page(Some(&cursor)).await?;
            ensure!(
                page.continues(kind, first_revision),
                "the collection {:?} changed while it was being read, so the output is \
                 incomplete; run the command again",
                self.key
            );
            destination.write(&page)?;
        }
        Ok(())
    }

    async fn read_page(&self, cursor: Option<&str>) -> anyhow::Result<ElementsResponse> {
        let page =
            self.client.read_elements(self.key, cursor, ELEMENTS_MAX).await.map_err(explain)?;
        Ok(page.ok_or_else(|| self.syntax.not_found(self.key))?)
    }
}

/// Where the elements of a collection are written.
enum ElementDestination<'a> {
    File { file: File, path: &'a Path },
    Terminal,
    RedirectedStdout,
}

impl<'a> ElementDestination<'a> {
    fn open(path: Option<&'a Path>) -> anyhow::Result<Self> {
        if let Some(path) = path {
            let file = File::create(path).with_context(|| write_error_message(path))?;
            return Ok(Self::File { file, path });
        }
        Ok(if output::stdout_is_terminal() { Self::Terminal } else { Self::RedirectedStdout })
    }

    fn has_reader(&self) -> bool {
        matches!(self, Self::File { .. }) || !streams::is_stdout_closed()
    }

    fn write(&mut self, page: &ElementsResponse) -> anyhow::Result<()> {
        let lines: String =
            page.elements.iter().flat_map(|element| [element.get(), "\n"]).collect();
        match self {
            Self::File { file, path } => {
                file.write_all(lines.as_bytes()).with_context(|| write_error_message(path))?;
            }
            Self::Terminal => output::print(show_binary(escape_json(&lines)).as_bytes())?,
            Self::RedirectedStdout => output::print(lines.as_bytes())?,
        }
        Ok(())
    }
}
