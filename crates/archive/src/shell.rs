//! Quotes arguments in the commands that messages suggest, so that an operator can paste them into
//! a shell.

/// Returns the string as a single shell argument, quoting it only if necessary.
#[must_use]
pub fn shell_quote(text: &str) -> String {
    let is_plain =
        text.chars().all(|character| character.is_alphanumeric() || "/:._-+@,".contains(character));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
