//! Reads the TOML settings file. Each setting accepts the same syntax as its command-line flag.

mod value;

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Command};
use figment::{
    providers::{Format, Toml},
    value::Dict,
};
use serde_json::Value as RawSetting;

use self::value::parse_value;
use super::ServerSettings;

/// Reads the settings from a file. The values are parsed with a clap command, and `expand_paths`
/// installs its parsers for paths.
///
/// # Errors
/// Returns an error that names the file, the line and the invalid setting.
pub(super) fn read(path: &Path, expand_paths: fn(Command) -> Command) -> anyhow::Result<Dict> {
    let file_name = path.display();
    let text = kvstore_text::read_text(path)
        .with_context(|| format!("cannot read the settings file {file_name}"))?;
    let given =
        parse_toml(&text).with_context(|| format!("cannot read the settings file {file_name}"))?;

    // Ignore the environment, so that each parsed value comes only from the file.
    let command = expand_paths(ServerSettings::augment_args(Command::new("settings")))
        .mut_args(|argument| argument.env(None));

    let mut settings = Dict::new();
    for (key, value) in &given {
        let location = format!("{file_name}, line {}: invalid setting {key}", line_of(&text, key));
        let name = key.replace('-', "_");
        let value = parse_value(&command, &name, value).context(location.clone())?;

        let previous = settings.insert(name, value);
        ensure!(previous.is_none(), "{location}: the setting occurs twice");
    }
    Ok(settings)
}

/// The parser's own message is not used, because it quotes the line, which may contain a secret.
fn parse_toml(text: &str) -> anyhow::Result<serde_json::Map<String, RawSetting>> {
    Toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| text.floor_char_boundary(span.start));
        let (before, _) = text.split_at(offset);
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;

        // The position is not enough to find an invisible character or a typographic quote.
        let mut characters = text.lines().nth(line - 1).unwrap_or_default().chars();
        let unusual = characters.find(|found| !found.is_ascii() && !found.is_alphanumeric());
        let hint = unusual.map(|found| format!("; the line contains {found:?}"));
        anyhow!(
            "invalid TOML at line {line}, column {column}: {}{}",
            error.message(),
            hint.unwrap_or_default()
        )
    })
}

/// Returns the number of the line that defines a key, or 1 if no such line is found.
fn line_of(text: &str, key: &str) -> usize {
    text.lines().position(|line| defines_key(line, key)).map_or(1, |index| index + 1)
}

/// Recognizes `key = ...`, `"key" = ...`, `[key]` and `key.field = ...`.
fn defines_key(line: &str, key: &str) -> bool {
    const PADDING: [char; 5] = ['"', '\'', '[', ' ', '\t'];
    let Some(after_key) = line.trim_start_matches(PADDING).strip_prefix(key) else { return false };
    after_key.trim_start_matches(PADDING).starts_with(['=', ']', '.'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(content: impl AsRef<[u8]>) -> anyhow::Result<Dict> {
        let dir = tempfile::TempDir::new()?;
        let path = dir.path().join("kvstore.toml");
        std::fs::write(&path, content)?;
        read(&path, |command| command)
    }

    #[test]
    fn settings_file_accepts_alternative_spellings_and_encodings() {
        let expected = read_text(
            "memory_mb = 1024\ncors_origins = [\"https://a\", \"https://b\"]\n\
             insecure_no_auth = true\n",
        )
        .expect("settings");
        assert_eq!(expected.len(), 3);
        let other = "memory-mb = \"1G\"\n\"cors-origins\" = \"https://a,https://b\"\n\
         insecure-no-auth = \"true\"\n";
        assert_eq!(read_text(other).expect("settings"), expected);
        let utf_16: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(other.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        assert_eq!(read_text(utf_16).expect("as PowerShell writes it"), expected);
        assert_eq!(
            read_text(format!("\u{feff}{other}")).expect("UTF-8 with a byte order mark"),
            expected
        );
        assert_eq!(read_text("allowed_hosts = []").expect("none").len(), 1);
    }

    #[test]
    fn invalid_setting_error_includes_line_number_and_hint() {
        for (content, expected) in [
            (
                &b"log = \"info\"\nmemory_md = 100"[..],
                "line 2: invalid setting memory_md: unknown setting; did you mean memory_mb?",
            ),
            (
                b"\n\nfrobnicate = 1",
                "line 3: invalid setting frobnicate: unknown setting; `kvstore serve --help` \
                 lists the valid settings",
            ),
            (
                b"[server]\nport = 1",
                "line 1: invalid setting server: the settings file does not support sections",
            ),
            (b"```toml\nport = 1\n```", "line 1, column "),
            (b"port = 1\n```", "line 2, column "),
            (b"port = 1,\nlog = 'info'", "line 1, column 9: "),
            (b"port = 1 // HTTP", "line 1, column "),
            ("port =\u{a0}1".as_bytes(), r"the line contains '\u{a0}'"),
            ("port\u{202f}= 1".as_bytes(), r"the line contains '\u{202f}'"),
            ("port = 1\u{200b}".as_bytes(), r"the line contains '\u{200b}'"),
            ("port = 1\n\u{feff}log = 'info'".as_bytes(), r"the line contains '\u{feff}'"),
            ("log = “info”".as_bytes(), "the line contains '“'"),
            (b"p\0o\0r\0t\0=\x001\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfe#\0\n\0#", "line 2 is not UTF-16LE"),
            (b"port = [1, 2]", "expected a single value"),
            (b"storage = \"oracle\"", "embedded, postgres"),
            (b"port = 1\n\"port\" = 2", "duplicate key"),
            (b"data-dir = \"a\"\ndata_dir = \"b\"", "the setting occurs twice"),
            (b"config = \"other.toml\"", "unknown setting"),
            (b"port = 1\n# f\xfcr alle", "line 2 is not UTF-8; save the file as UTF-8"),
        ] {
            let message = format!("{:#}", read_text(content).expect_err("the file is invalid"));
            assert!(
                message.contains(expected),
                "unexpected message for {:?}: {message}",
                String::from_utf8_lossy(content)
            );
        }
    }
}
