//! Implements `cjson.decode` with the same rules and error messages as Redis.
//!
//! `serde_json` is not suitable here. Scripts decode documents that are nested a thousand levels
//! deep and strings that are not UTF-8, and they may depend on the error messages.

use mlua::{Lua, Table, Value};

use super::{codec_error::LuaCodecError, quota::ScriptQuota};

/// The length of an escape sequence of the form `\uXXXX`.
const UNICODE_ESCAPE_BYTES: usize = 6;

pub(super) fn decode(
    lua: &Lua,
    quota: ScriptQuota,
    json: &[u8],
    depth_max: usize,
) -> Result<Value, LuaCodecError> {
    let lexer = JsonLexer { lua, quota, json, start: 0, end: 0 };
    let mut parser = JsonParser { lexer, depth_max, open: Vec::new() };

    let mut step = ParseStep::StartValue(parser.lexer.next()?);
    loop {
        step = match step {
            ParseStep::StartValue(token) => parser.start_value(token)?,
            ParseStep::StoreValue(value) => match parser.open.pop() {
                Some(parent) => parser.store_value(parent, value)?,
                None => return parser.finish(value),
            },
        };
    }
}

/// The parser's next action. The parser runs these in a loop instead of recursing.
enum ParseStep {
    /// Read the value that starts with this token.
    StartValue(JsonToken),
    /// Store this complete value in the innermost open table.
    StoreValue(Value),
}

/// An array or an object whose elements are being read.
struct OpenTable {
    table: Table,
    /// For an object, the name of the field that is being read.
    name: Option<Value>,
}

struct JsonParser<'a> {
    lexer: JsonLexer<'a>,
    depth_max: usize,
    /// The stack of open tables.
    open: Vec<OpenTable>,
}

impl JsonParser<'_> {
    fn start_value(&mut self, token: JsonToken) -> Result<ParseStep, LuaCodecError> {
        match token {
            JsonToken::Scalar(value) => Ok(ParseStep::StoreValue(value)),
            JsonToken::Punctuation(bracket @ (b'{' | b'[')) => self.start_table(bracket),
            other => Err(self.lexer.unexpected("value", &other)),
        }
    }

    fn start_table(&mut self, bracket: u8) -> Result<ParseStep, LuaCodecError> {
        if self.open.len() >= self.depth_max {
            return Err(LuaCodecError::Invalid(format!(
                "Found too many nested data structures ({}) at character {}",
                self.open.len() + 1,
                self.lexer.end
            )));
        }

        let table = self.lexer.lua.create_table()?;
        match (bracket, self.lexer.next()?) {
            (b'{', JsonToken::Punctuation(b'}')) | (b'[', JsonToken::Punctuation(b']')) => {
                Ok(ParseStep::StoreValue(Value::Table(table)))
            }
            (_, first) => {
                let is_object = bracket == b'{';
                self.start_element(table, first, is_object)
            }
        }
    }

    /// Opens `table` for the element that starts with the token `first`.
    fn start_element(
        &mut self,
        table: Table,
        first: JsonToken,
        is_object: bool,
    ) -> Result<ParseStep, LuaCodecError> {
        let (name, token) = self.lexer.element(first, is_object)?;
        self.open.push(OpenTable { table, name });
        Ok(ParseStep::StartValue(token))
    }

    /// Stores an element, and then either closes its table or starts the next element.
    fn store_value(&mut self, parent: OpenTable, value: Value) -> Result<ParseStep, LuaCodecError> {
        let OpenTable { table, name } = parent;
        let is_object = name.is_some();
        match name {
            Some(name) => table.raw_set(name, &value)?,
            None => table.raw_push(&value)?,
        }

        match (is_object, self.lexer.next()?) {
            (true, JsonToken::Punctuation(b'}')) | (false, JsonToken::Punctuation(b']')) => {
                Ok(ParseStep::StoreValue(Value::Table(table)))
            }
            (_, JsonToken::Punctuation(b',')) => {
                let first = self.lexer.next()?;
                self.start_element(table, first, is_object)
            }
            (true, other) => Err(self.lexer.unexpected("comma or object end", &other)),
            (false, other) => Err(self.lexer.unexpected("comma or array end", &other)),
        }
    }

    /// Returns the value of the document, which nothing may follow.
    fn finish(&mut self, value: Value) -> Result<Value, LuaCodecError> {
        match self.lexer.next()? {
            JsonToken::End => Ok(value),
            other => Err(self.lexer.unexpected("the end", &other)),
        }
    }
}

enum JsonToken {
    Scalar(Value),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

struct JsonLexer<'a> {
    lua: &'a Lua,
    quota: ScriptQuota,
    json: &'a [u8],
    /// The position of the last token, or of the error in it.
    start: usize,
    end: usize,
}

impl JsonLexer<'_> {
    /// Reads up to the token that starts an element's value. Inside an object, also returns the
    /// field name.
    fn element(
        &mut self,
        first: JsonToken,
        is_in_object: bool,
    ) -> Result<(Option<Value>, JsonToken), LuaCodecError> {
        if !is_in_object {
            return Ok((None, first));
        }

        match first {
            JsonToken::Scalar(name @ Value::String(_)) => match self.next()? {
                JsonToken::Punctuation(b':') => Ok((Some(name), self.next()?)),
                other => Err(self.unexpected("colon", &other)),
            },
            other => Err(self.unexpected("object key string", &other)),
        }
    }

    fn unexpected(&self, expected: &str, token: &JsonToken) -> LuaCodecError {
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

    fn next(&mut self) -> mlua::Result<JsonToken> {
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
            rest => number(rest),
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

/// Reads a number and returns its length. Like Redis, it also accepts a plus sign, leading zeros,
/// `inf` and `nan`.
fn number(json: &[u8]) -> (usize, JsonToken) {
    let length = json
        .iter()
        .take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
        .count();
    let bytes = json.get(..length).filter(|text| !text.starts_with(b"."));
    let text = bytes.and_then(|text| std::str::from_utf8(text).ok());

    if let Some(number) = text.and_then(|text| text.parse().ok()) {
        return (length, JsonToken::Scalar(Value::Number(number)));
    }

    let starts_like_number = matches!(json.first(), Some(b'+' | b'-' | b'0'..=b'9'));
    let reason = if starts_like_number { "invalid number" } else { "invalid token" };
    (0, JsonToken::Invalid(reason))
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
