//! Converts the help text of a clap argument to the cells of a Markdown table.

use clap::{Arg, builder::StyledStr};

use super::code_list;

pub(super) struct ArgumentHelp {
    /// The help text, followed by the possible values.
    pub(super) description: String,
    pub(super) default: String,
}

impl ArgumentHelp {
    pub(super) fn new(argument: &Arg, help: Option<&StyledStr>) -> Self {
        let help = help.expect("every argument has a help text").to_string();

        // Clap does not know a default that is only stated in the help text.
        let (help, default) = match help.split_once(" [default: ") {
            Some((before, default_and_after)) => {
                let (default, after) = default_and_after.split_once(']').unwrap();
                (format!("{before}{after}"), default.to_owned())
            }
            None => (help, declared_default(argument)),
        };

        Self { description: as_sentences(&help) + &possible_values_note(argument), default }
    }
}

fn declared_default(argument: &Arg) -> String {
    if !argument.get_action().takes_values() {
        return String::new();
    }
    code_list(argument.get_default_values().iter().map(|value| value.display()))
}

fn possible_values_note(argument: &Arg) -> String {
    let values = argument.get_possible_values();
    if !argument.get_action().takes_values() || values.is_empty() {
        return String::new();
    }
    format!(" Values: {}.", code_list(values.iter().map(|value| value.get_name())))
}

/// Joins the paragraphs of a help text, adding the period that the summary omits and formatting
/// example commands as code.
pub(super) fn as_sentences(help: &str) -> String {
    let sentences =
        help.split("\n\n").map(|paragraph| match paragraph.strip_prefix("For example: ") {
            Some(example) => format!("For example: `{example}`."),
            None => format!("{}.", paragraph.trim_end_matches('.')),
        });
    sentences.collect::<Vec<_>>().join(" ")
}
