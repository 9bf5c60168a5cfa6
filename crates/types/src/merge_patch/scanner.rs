//! Walks through JSON text without building values, so that a merge patch can copy it verbatim.

use std::{borrow::Cow, str::Bytes};

use crate::json::skip_string;

/// A scanner over valid JSON text. On invalid JSON, its results are unspecified, but it always
/// terminates.
pub(super) struct JsonScanner<'a> {
    rest: &'a str,
}

impl<'a> JsonScanner<'a> {
    pub(super) const fn new(text: &'a str) -> Self {
        Self { rest: text }
    }

    pub(super) fn skip_value(&mut self) {
        self.value();
    }

    /// Consumes the opening brace if the next value is an object, and returns whether it is.
    pub(super) fn enter_object(&mut self) -> bool {
        self.skip_whitespace();
        let is_object = self.rest.starts_with('{');
        if is_object {
            self.take(1);
        }
        is_object
    }

    /// Returns the next field name and advances to its value. At the end of the object, consumes
    /// the closing brace and returns `None`.
    pub(super) fn next_name(&mut self) -> Option<Cow<'a, str>> {
        self.skip(&[',']);
        if !self.rest.starts_with('"') {
            self.take(1);
            return None;
        }

        let name = self.value();
        self.skip(&[':']);

        let unquoted = name.strip_prefix('"').and_then(|name| name.strip_suffix('"'));
        Some(match unquoted {
            Some(plain) if !plain.contains('\\') => Cow::Borrowed(plain),
            // Only invalid JSON has a name that cannot be unescaped.
            _ => Cow::Owned(serde_json::from_str(name).unwrap_or_default()),
        })
    }

    /// Consumes the next value and returns its source text.
    pub(super) fn value(&mut self) -> &'a str {
        self.skip_whitespace();

        let mut unread = self.rest.bytes();
        match unread.next() {
            Some(b'"') => skip_string(&mut unread),
            Some(b'{' | b'[') => skip_container(&mut unread),
            _ => return self.take(scalar_len(self.rest)),
        }
        self.take(self.rest.len() - unread.len())
    }

    /// Consumes `bytes` bytes, or the rest of the input if it is shorter.
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(bytes).unwrap_or((self.rest, ""));
        self.rest = rest;
        taken
    }

    /// Skips whitespace and the given separators.
    fn skip(&mut self, separators: &[char]) {
        self.rest = self.rest.trim_start_matches(|next: char| {
            next.is_ascii_whitespace() || separators.contains(&next)
        });
    }

    fn skip_whitespace(&mut self) {
        self.skip(&[]);
    }
}

/// Consumes the rest of an object or array whose opening bracket has already been consumed.
fn skip_container(bytes: &mut Bytes<'_>) {
    let mut depth = 1_usize;
    while depth > 0 {
        match bytes.next() {
            Some(b'"') => skip_string(bytes),
            Some(b'{' | b'[') => depth += 1,
            Some(b'}' | b']') => depth -= 1,
            Some(_) => {}
            None => return,
        }
    }
}

/// Returns the length of a leading number or literal, which ends at the first delimiter.
fn scalar_len(text: &str) -> usize {
    text.bytes()
        .position(|byte| matches!(byte, b'}' | b']' | b',' | b' ' | b'\t' | b'\n' | b'\r'))
        .unwrap_or(text.len())
}
