//! Explains why an input that is neither JSON nor CSV with a header cannot be imported.

use anyhow::anyhow;

use crate::{limits::IMPORT_HEADER_LINES_MAX, text_encoding::strip_bom};

/// Returns the error for an input of an unknown format. `resembled` describes a similar format.
pub(super) fn unknown_format(resembled: Option<&str>) -> anyhow::Error {
    let resembled = resembled.map_or(String::new(), |name| format!(" and looks like {name}"));
    anyhow!(
        "the input has an unknown format{resembled}; convert it to JSON or to CSV with a header, \
         specify its CSV delimiter with --delimiter, or specify its format with --format"
    )
}

/// Returns the name of the format that the input resembles, judging by its first lines. It
/// recognizes settings files and markup.
pub(super) fn resembled_format(beginning: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(strip_bom(beginning));
    let lines: Vec<_> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .take(IMPORT_HEADER_LINES_MAX)
        .collect();

    if has_syntax(&lines, is_assignment) {
        Some("a .env, TOML or INI file")
    } else if has_syntax(&lines, is_yaml) {
        Some("YAML")
    } else if has_syntax(&lines, |line| line.starts_with('<')) {
        Some("XML or HTML")
    } else {
        None
    }
}

/// Returns whether JSON follows the comments and Markdown code fences at the start of the input.
pub(super) fn is_decorated_json(text: &str) -> bool {
    let content = text.lines().map(str::trim).find(|line| !line.is_empty() && !is_decoration(line));
    content
        .is_some_and(|line| line.starts_with(['[', '{']) && !starts_with_section(line.as_bytes()))
}

/// Returns whether the input starts with a name in brackets, such as the TOML section `[server]` or
/// the column `[id]`, and is therefore not a JSON array.
pub(super) fn starts_with_section(text: &[u8]) -> bool {
    let Some(rest) = strip_bom(text).trim_ascii_start().strip_prefix(b"[") else { return false };
    // TOML writes an array of tables as `[[name]]`.
    let name = rest.strip_prefix(b"[").unwrap_or(rest);

    let starts_with_letter = name.first().is_some_and(u8::is_ascii_alphabetic);
    let after_name = name.iter().find(|byte| !is_name_byte(**byte) && !b" \"".contains(byte));
    starts_with_letter && after_name == Some(&b']')
}

/// Returns whether the first line and more than half of all lines match.
fn has_syntax(lines: &[&str], matches: fn(&str) -> bool) -> bool {
    lines.first().is_some_and(|line| matches(line))
        && 2 * lines.iter().filter(|line| matches(line)).count() > lines.len()
}

/// Returns whether a line is a comment or a Markdown code fence.
fn is_decoration(line: &str) -> bool {
    ["#", "//", "/*", "*", "```", "~~~"].iter().any(|start| line.starts_with(start))
}

fn is_assignment(line: &str) -> bool {
    let line = line.strip_prefix("export ").unwrap_or(line);
    starts_with_section(line.as_bytes())
        || line.split_once('=').is_some_and(|(name, _)| is_name(name.trim_end()))
}

fn is_yaml(line: &str) -> bool {
    let is_mapping = line
        .split_once(':')
        .is_some_and(|(name, rest)| is_name(name) && (rest.is_empty() || rest.starts_with(' ')));
    line == "---" || line.starts_with("- ") || is_mapping
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(is_name_byte)
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_.-/".contains(&byte)
}
