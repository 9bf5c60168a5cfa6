//! Validates the log filter and converts it to the syntax of the `EnvFilter` in `tracing`. Without
//! validation, `EnvFilter` would treat a misspelled level as a module name and disable logging for
//! all other modules.

use anyhow::{Context, bail};
use tracing_subscriber::filter::LevelFilter;

/// The level for all other targets, if the filter only sets levels for specific targets.
const DEFAULT_LEVEL: &str = "warn";
/// Maps level names from syslog, Python and other systems to the names that `tracing` uses.
const SYNONYMS: &[(&str, &str)] = &[
    ("warning", "warn"),
    ("err", "error"),
    ("critical", "error"),
    ("fatal", "error"),
    ("notice", "info"),
    ("information", "info"),
];

/// Parses a filter, which is a level or a comma-separated list of `target=level` pairs.
///
/// # Errors
/// Returns an error that names the invalid part.
pub(super) fn parse(text: &str) -> anyhow::Result<String> {
    let text = text.trim().trim_matches(['"', '\'']);
    let parts: Vec<_> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    if parts.is_empty() {
        bail!(
            "the log level is empty; set --log (KVSTORE_LOG) to error, warn, info, debug, trace \
             or off, or omit it"
        );
    }

    let mut directives: Vec<_> = parts.iter().copied().map(directive).collect::<Result<_, _>>()?;

    // A level without a target is the default for all targets.
    let has_default = parts.iter().any(|part| level(part).is_some());
    if !has_default {
        directives.insert(0, DEFAULT_LEVEL.to_owned());
    }
    Ok(directives.join(","))
}

/// Parses one part of the comma-separated filter.
fn directive(part: &str) -> anyhow::Result<String> {
    level(part).or_else(|| target_directive(part)).with_context(|| {
        format!(
            "{part:?} is not a valid log level; set --log (KVSTORE_LOG) to error, warn, info, \
             debug, trace or off, or to target=level pairs"
        )
    })
}

/// Parses a directive that applies to one target, with or without a level.
fn target_directive(text: &str) -> Option<String> {
    match text.rsplit_once('=') {
        // The `=` in `[span{field=value}]` does not introduce a level.
        Some((target, name)) if !name.ends_with(']') => {
            level(name.trim()).map(|level| format!("{}={level}", target.trim()))
        }
        _ => is_target(text).then(|| text.to_owned()),
    }
}

/// Returns the name that `tracing` uses for a level, or `None` if the text is not a level.
fn level(text: &str) -> Option<String> {
    // `LevelFilter` would parse an empty string as `error`.
    if text.is_empty() {
        return None;
    }

    let name = text.to_lowercase();
    let synonym = SYNONYMS.iter().find(|(synonym, _)| *synonym == name);
    let name = synonym.map_or(name.as_str(), |(_, known)| *known);
    name.parse::<LevelFilter>().ok().map(|level| level.to_string())
}

/// Returns whether a directive without a level names a module or a span, which enables all levels
/// for it.
fn is_target(text: &str) -> bool {
    text.starts_with("kvstore") || text.contains("::") || text.ends_with(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_level_spellings_are_accepted() {
        for (text, filter) in [
            ("info", "info"),
            ("warning", "warn"),
            (" WARN ", "warn"),
            ("\"Error\"", "error"),
            ("off", "off"),
            ("info, kvstore_storage = Debug", "info,kvstore_storage=debug"),
            ("kvstore_api=trace,", "warn,kvstore_api=trace"),
            ("kvstore_api", "warn,kvstore_api"),
            ("info,kvstore_api[request{id=7}]=debug", "info,kvstore_api[request{id=7}]=debug"),
        ] {
            assert_eq!(parse(text).expect(text), filter, "input: {text:?}");
        }
    }

    #[test]
    fn invalid_level_error_names_the_invalid_part() {
        for text in [
            "verbose",
            "Info.",
            "info;debug",
            "ｉｎｆｏ",
            "info,loud",
            "kvstore_api=loud",
            "kvstore_api=",
        ] {
            let message = parse(text).expect_err(text).to_string();
            let part = text.rsplit(',').next().expect("a part");
            assert!(
                message.contains(part) && message.contains("KVSTORE_LOG"),
                "unexpected message for {text:?}: {message}"
            );
        }
        for text in ["", " ", ",", "\"\""] {
            assert!(parse(text).expect_err("nothing").to_string().contains("empty"), "{text:?}");
        }
    }
}
