//! `kvstore put`: stores a value from the command line, a file or stdin.

use std::{
    io::{self, IsTerminal, Read},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use kvstore_client::{Entry, PutOptions};
use kvstore_text::decode;
use kvstore_transfer::read_error_message;
use kvstore_types::{Expiry, MediaType, Ttl, limits};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{hints::explain_write, server::ServerArgs, write_conditions::PutConditionArgs},
    duration::parse_seconds,
    exit::Exit,
    terminal::output::{self, OutputArgs},
};

/// Store a value under a key
#[derive(Debug, Args)]
pub(super) struct PutCommand {
    /// Key to write
    key: String,

    /// Value to store, or `-` for stdin
    ///
    /// If you omit the value, it is read from stdin, which must be a non-empty pipe.
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<String>,

    /// Read the value from this file
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Store the value as a JSON document instead of a string, so that `merge` can change it
    // The field must not be named `json`, because an argument with that clap ID also makes the
    // command print its errors as JSON.
    #[arg(long = "json", conflicts_with = "content_type")]
    is_json: bool,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

    #[command(flatten)]
    conditions: PutConditionArgs,

    /// TTL, such as 90 (seconds), 5m, 12h or 30d, or `keep` to preserve the current expiration
    #[arg(long, value_name = "DURATION", value_parser = parse_expiry)]
    ttl: Option<Expiry>,

    /// Media type of the value, such as `image/png`
    ///
    /// If `--file` names an image or another binary file, the default is derived from the file
    /// name.
    #[arg(long, value_name = "TYPE", value_parser = parse_media_type)]
    content_type: Option<MediaType>,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl PutCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let key = self.syntax.key(&self.key)?;
        let client = self.server.client()?;

        let mut value = read_value(self.value.as_deref(), self.file.as_deref())?;
        let media_type = if self.is_json {
            // A file may start with a byte order mark and be UTF-16, but JSON must be plain UTF-8.
            value = decode(&value).context("cannot read the value")?.into();
            Some(MediaType::json())
        } else if self.content_type.is_some() {
            self.content_type
        } else {
            self.file.and_then(|file| guess_media_type(&file, &value))
        };

        let options = PutOptions {
            ttl: match self.ttl {
                Some(Expiry::Set(ttl)) => ttl,
                Some(Expiry::Keep) | None => None,
            },
            keeps_expiry: self.ttl == Some(Expiry::Keep),
            media_type,
            condition: self.conditions.condition(),
            idempotency: self.conditions.idempotency_key(),
        };
        let response = client.put(&key, value, &options).await.map_err(explain_write)?;

        if self.output_args.is_json() {
            let entry = Entry { value: None, ..response.entry };
            output::print_json_line(&entry)?;
            return Ok(Exit::Ok);
        }

        print_write(if response.created { "created" } else { "updated" }, &response.entry)?;
        Ok(Exit::Ok)
    }
}

/// Prints the result of a write as text.
pub(super) fn print_write(action: &str, entry: &Entry) -> io::Result<()> {
    let Entry { key, version, revision, .. } = entry;
    output::print_message(&format!("{action} {key:?} version {version} revision {revision}"))
}

/// Returns the contents of the file, the argument, or stdin if the argument is `-` or missing.
pub(super) fn read_value(argument: Option<&str>, file: Option<&Path>) -> anyhow::Result<Bytes> {
    if let Some(file) = file {
        let reader = std::fs::File::open(file).with_context(|| read_error_message(file))?;
        return read_to_end(reader).with_context(|| read_error_message(file));
    }

    match argument {
        Some("-") => read_stdin(),
        Some(text) => Ok(text.to_owned().into()),
        None => read_omitted_value(),
    }
}

/// Reads stdin although the user did not ask for it, so a forgotten value must be detected.
fn read_omitted_value() -> anyhow::Result<Bytes> {
    ensure!(
        !io::stdin().is_terminal(),
        "no value was given; pass it after the key, with --file, or through a pipe \
         (`kvstore put KEY -` reads from the terminal)"
    );

    let bytes = read_stdin()?;
    // Under cron or systemd, stdin is empty, so a forgotten value would otherwise be stored as an
    // empty one.
    ensure!(
        !bytes.is_empty(),
        "no value was given and stdin is empty; to store an empty value, use `kvstore \
         put KEY ''`, or pass `-` to read stdin explicitly"
    );
    Ok(bytes)
}

fn read_stdin() -> anyhow::Result<Bytes> {
    read_to_end(io::stdin().lock()).context("cannot read stdin")
}

fn read_to_end(reader: impl Read) -> anyhow::Result<Bytes> {
    // Read one byte more than the limit, to detect input that exceeds the limit.
    let mut bytes = Vec::new();
    reader.take(limits::CLIENT_ANSWER_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() <= limits::CLIENT_ANSWER_BYTES_MAX,
        "the value is larger than {} bytes, which no server accepts",
        limits::CLIENT_ANSWER_BYTES_MAX
    );
    Ok(bytes.into())
}

/// Guesses the media type from the file extension. Returns `None` for text, which is displayed
/// correctly without a type. A guessed type could cause text to be treated as JSON, and would not
/// specify its character encoding.
fn guess_media_type(file: &Path, value: &[u8]) -> Option<MediaType> {
    let guess = mime_guess::from_path(file).first_raw()?;

    // An SVG image or a PDF file can be valid UTF-8, but still needs its type to be displayed.
    let is_image_or_pdf = guess.starts_with("image/") || guess == "application/pdf";
    let is_text = str::from_utf8(value).is_ok() && !is_image_or_pdf;
    let is_text_type = guess.starts_with("text/") || guess == MediaType::JSON;
    let is_generic_type = guess == "application/octet-stream";
    if is_text || is_text_type || is_generic_type {
        return None;
    }

    MediaType::new(guess).ok()
}

fn parse_media_type(text: &str) -> Result<MediaType, String> {
    MediaType::new(text).map_err(|error| error.to_string())
}

fn parse_expiry(text: &str) -> Result<Expiry, String> {
    if text == "keep" {
        Ok(Expiry::Keep)
    } else {
        parse_ttl(text).map(|ttl| Expiry::Set(Some(ttl)))
    }
}

pub(super) fn parse_ttl(text: &str) -> Result<Ttl, String> {
    Ttl::from_seconds(parse_seconds(text)?).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_accepts_a_unit_and_defaults_to_seconds() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("5m", 300),
            ("12h", 43_200),
            ("30d", 2_592_000),
            ("1w", 604_800),
        ] {
            assert_eq!(parse_ttl(text).map(Ttl::as_seconds), Ok(seconds), "{text}");
        }
        for text in
            ["", "m", "0", "0m", "-5", "1.5h", "5 m", "5M", "99999999999999999999", "20000d"]
        {
            assert!(parse_ttl(text).is_err(), "{text} was accepted");
        }
    }
}
