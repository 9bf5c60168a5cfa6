//! Parses one value from the settings file. The value is converted to text and passed to the parser
//! of the setting's flag, so the file accepts the same syntax as the command line.

use std::iter::once;

use anyhow::{Context, anyhow};
use clap::{
    Arg, Command, FromArgMatches,
    error::{ContextKind, ContextValue},
};
use figment::value::Value;
use serde_json::Value as RawSetting;

use crate::settings::ServerSettings;

/// Parses the value of the setting `name`. `command` defines the flags of all settings.
pub(super) fn parse_value(
    command: &Command,
    name: &str,
    given: &RawSetting,
) -> anyhow::Result<Value> {
    let flag = format!("--{}", name.replace('_', "-"));
    let Some(argument) = find_setting(command, name) else {
        return Err(unknown_setting_error(command, &flag, given));
    };

    let is_switch = !argument.get_action().takes_values();
    if is_switch {
        let text = to_flag_value(given)?;
        return Ok(text.parse::<bool>().context("expected true or false")?.into());
    }

    let is_list = argument.get_value_delimiter().is_some();
    let mut command = command.clone();
    let values = match given {
        RawSetting::Array(elements) if is_list => {
            // A comma separates the values of a string, but it is a part of an element.
            command = command.mut_arg(name, |argument| argument.value_delimiter(None));
            elements.iter().map(to_flag_value).collect::<Result<_, _>>()?
        }
        RawSetting::String(text) if is_list && text.is_empty() => Vec::new(),
        single => vec![to_flag_value(single)?],
    };

    // Parse a command line that has only this flag, and take the one setting from the result.
    let flags = values.iter().map(|value| format!("{flag}={value}"));
    let matches = command
        .try_get_matches_from(once("settings".to_owned()).chain(flags))
        .map_err(|error| to_single_line(&error))?;
    let parsed = ServerSettings::from_arg_matches(&matches)?;
    let settings = Value::serialize(parsed)?.into_dict().unwrap_or_default();
    settings.get(name).cloned().context("the setting has no value")
}

fn find_setting<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    // A settings file cannot refer to another settings file.
    if name == "config" {
        return None;
    }
    command.get_arguments().find(|argument| argument.get_id() == name)
}

/// Converts a TOML value to the string that would be passed to the flag.
fn to_flag_value(given: &RawSetting) -> anyhow::Result<String> {
    match given {
        RawSetting::String(text) => Ok(text.clone()),
        RawSetting::Array(_) => Err(anyhow!("expected a single value, not a list")),
        RawSetting::Object(_) => Err(anyhow!("expected a plain value, not a table or a date")),
        other => Ok(other.to_string()),
    }
}

/// Converts a clap error to a single-line error.
fn to_single_line(error: &clap::Error) -> anyhow::Error {
    let text = error.to_string();
    let first_paragraph = text.split("\n\n").next().unwrap_or_default();
    let words: Vec<_> = first_paragraph.trim_start_matches("error: ").split_whitespace().collect();
    anyhow!(words.join(" "))
}

fn unknown_setting_error(command: &Command, flag: &str, given: &RawSetting) -> anyhow::Error {
    if given.is_object() {
        return anyhow!("the settings file does not support sections; remove the line in brackets");
    }

    match most_similar_setting(command, flag) {
        Some(nearest) => anyhow!("unknown setting; did you mean {nearest}?"),
        None => anyhow!("unknown setting; `kvstore serve --help` lists the valid settings"),
    }
}

/// Passes an unknown flag to clap, whose error suggests the most similar flag.
fn most_similar_setting(command: &Command, unknown_flag: &str) -> Option<String> {
    let error = command.clone().try_get_matches_from(["settings", unknown_flag]).err()?;
    let ContextValue::String(flag) = error.get(ContextKind::SuggestedArg)? else { return None };
    Some(flag.trim_start_matches('-').replace('-', "_"))
}
