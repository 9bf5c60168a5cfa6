//! Improves clap's error for an invalid value if the probable cause is shell syntax that was not
//! expanded, or text that an env file or an editor left in the value.

use clap::error::{ContextKind, ContextValue};
use kvstore_text::ShellSyntax;

use super::stray_text::{SettingMistake, before_next_setting};

/// Adds a tip to a usage error if shell syntax may have made the value invalid, as in `--port
/// '$PORT'`.
pub(crate) fn with_shell_syntax_tip(mut error: clap::Error) -> clap::Error {
    if let Some(tip) = shell_syntax_tip(&error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }

    run_on_value_error(&error).unwrap_or(error)
}

/// Describes the shell syntax in the value of a usage error, unless the error already does.
pub(crate) fn shell_syntax_tip(error: &clap::Error) -> Option<String> {
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else { return None };
    if let Some(SettingMistake { description, advice }) = SettingMistake::find(value) {
        return Some(format!("the value {description}; {advice}"));
    }

    let syntax = ShellSyntax::find_untrimmed(value)?;
    let is_already_explained = error.to_string().contains(syntax.advice());
    if is_already_explained {
        return None;
    }
    Some(format!("the value {syntax}; {}", syntax.advice()))
}

/// Returns a replacement for a usage error whose value runs on into other settings, as in
/// `8000 KVSTORE_TOKEN=abc`. The original error would quote those settings, which may be
/// secret.
fn run_on_value_error(error: &clap::Error) -> Option<clap::Error> {
    let ContextValue::String(value) = error.get(ContextKind::InvalidValue)? else { return None };
    let own_part = before_next_setting(value)?;
    let SettingMistake { description, advice } = SettingMistake::find(value)?;
    let flag = error.get(ContextKind::InvalidArg)?;

    let message = format!("the value {own_part:?} for '{flag}' {description}; {advice}\n");
    Some(clap::Error::raw(error.kind(), message))
}
