//! Splits JSON into tokens for `cjson.decode`, with the same rules and error messages as Redis.

use mlua::{Lua, Value};

use super::{codec_error::LuaCodecError, quota::ScriptQuota};

/// The length of an escape sequence of the form `\uXXXX`.
const UNICODE_ESCAPE_BYTES: usize = 6;

pub(super) enum JsonToken {
    Scalar(Value),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

pub(super) struct JsonLexer<'a> {
    pub(super) lua: &'a Lua,
    pub(super) quota: ScriptQuota,
    pub(super) json: &'a [u8],
    pub(super) allows_invalid_numbers: bool,
    /// The position of the last token, or of the error in it.
    pub(super) start: usize,
    pub(super) end: usize,
}

impl JsonLexer<'_> {
    pub(super) fn next(&mut self) -> mlua::Result<JsonToken> {
        self.quota.check(self.lua, 0)?;

        let spaces =
            self.rest().iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
        self.end += spaces.count();
        self.start = self.end;

        let (length, token) = match self.rest() {
            // As in Redis, a NUL byte ends the input.
            [] | [0, ..] => (0, JsonToken::End),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (1, JsonToken::Punctuation(*byte))
            }
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (4, JsonToken::Scalar(Value::Boolean(true))),
            [b'f', b'a', b'l', b's', b'e', ..] => (5, JsonToken::Scalar(Value::Boolean(false))),
            [b'n', b'u', b'l', b'l', ..] => (4, JsonToken::Scalar(Value::NULL)),
            rest => number(rest, self.allows_invalid_numbers),
        };
        self.end += length;
        Ok(token)
    }

    /// Reads a string, starting at its opening quote.
    fn string(&mut self) -> mlua::Result<JsonToken> {
        let mut text = Vec::new();
        self.end += 1;

        loop {
            let plain = memchr::memchr3(b'"', b'\\', 0, self.rest()).unwrap_or(self.rest().len());
            text.extend_from_slice(self.rest().get(..plain).unwrap_or_default());
            self.end += plain;

            if self.rest().starts_with(b"\"") {
                self.end += 1;
                let text = self.quota.create_string(self.lua, &text)?;
                return Ok(JsonToken::Scalar(Value::String(text)));
            }

            match escape_sequence(self.rest()) {
                Ok((length, character)) => {
                    text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.end += length;
                }
                Err(reason) => {
                    self.start = self.end;
                    return Ok(JsonToken::Invalid(reason));
                }
            }
        }
    }

    pub(super) fn unexpected(&self, expected: &str, token: &JsonToken) -> LuaCodecError {
        let found = match token {
            JsonToken::Scalar(Value::String(_)) => "T_STRING",
            JsonToken::Scalar(Value::Number(_)) => "T_NUMBER",
            JsonToken::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            JsonToken::Scalar(_) => "T_NULL",
            JsonToken::Punctuation(b'{') => "T_OBJ_BEGIN",
            JsonToken::Punctuation(b'}') => "T_OBJ_END",
            JsonToken::Punctuation(b'[') => "T_ARR_BEGIN",
            JsonToken::Punctuation(b']') => "T_ARR_END",
            JsonToken::Punctuation(b':') => "T_COLON",
            JsonToken::Punctuation(_) => "T_COMMA",
            JsonToken::End => "T_END",
            JsonToken::Invalid(reason) => reason,
        };

        // The message counts characters from 1.
        let position = self.start + 1;
        LuaCodecError::Invalid(format!(
            "Expected {expected} but found {found} at character {position}"
        ))
    }

    fn rest(&self) -> &[u8] {
        self.json.get(self.end..).unwrap_or_default()
    }
}

/// Reads the escape sequence at the start of `json`. Returns its length and its character, or the
/// reason why the string is invalid.
fn escape_sequence(json: &[u8]) -> Result<(usize, char), &'static str> {
    match json {
        [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => Ok((2, char::from(*byte))),
        [b'\\', b'b', ..] => Ok((2, '\u{8}')),
        [b'\\', b'f', ..] => Ok((2, '\u{c}')),
        [b'\\', b'n', ..] => Ok((2, '\n')),
        [b'\\', b'r', ..] => Ok((2, '\r')),
        [b'\\', b't', ..] => Ok((2, '\t')),
        [b'\\', b'u', ..] => unicode_escape(json).ok_or("invalid unicode escape code"),
        [b'\\', ..] => Err("invalid escape code"),
        _ => Err("unexpected end of string"),
    }
}

/// Reads `\uXXXX` or a surrogate pair, and returns its length.
fn unicode_escape(json: &[u8]) -> Option<(usize, char)> {
    let first = code_unit(json, 0)?;
    let second = code_unit(json, UNICODE_ESCAPE_BYTES);
    // Only a surrogate pair consumes the second code unit.
    let character = char::decode_utf16([first].into_iter().chain(second)).next()?.ok()?;
    Some((character.len_utf16() * UNICODE_ESCAPE_BYTES, character))
}

/// Reads the UTF-16 code unit of the `\uXXXX` at position `at`.
fn code_unit(json: &[u8], at: usize) -> Option<u16> {
    let digits = json.get(at..at + UNICODE_ESCAPE_BYTES)?.strip_prefix(b"\\u")?;

    let mut unit = 0;
    for digit in digits {
        unit = unit << 4 | char::from(*digit).to_digit(16)?;
    }
    u16::try_from(unit).ok()
}

/// Reads a number and returns its length.
fn number(json: &[u8], allows_invalid: bool) -> (usize, JsonToken) {
    let unsigned = json.strip_prefix(b"-").unwrap_or(json);
    let is_invalid = matches!(unsigned, [b'+' | b'A'.., ..] | [b'0', b'0'..=b'9', ..]);

    let length = json
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
        .count();
    let bytes = json.get(..length).filter(|text| !text.starts_with(b"."));
    let text = bytes.and_then(|text| std::str::from_utf8(text).ok());

    if (allows_invalid || !is_invalid)
        && let Some(number) = text.and_then(|text| text.parse().ok())
    {
        return (length, JsonToken::Scalar(Value::Number(number)));
    }

    let starts_like_number = matches!(json.first(), Some(b'+' | b'-' | b'0'..=b'9'));
    let reason = if starts_like_number { "invalid number" } else { "invalid token" };
    (0, JsonToken::Invalid(reason))
}
