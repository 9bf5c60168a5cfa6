//! Implements `cjson.decode` with the same rules and error messages as Redis.
//!
//! `serde_json` is not suitable here. Scripts decode documents that are nested a thousand levels
//! deep and strings that are not UTF-8, and they may depend on the error messages.

use mlua::{Lua, Table, Value};

use super::{
    codec_error::LuaCodecError,
    json_lexer::{JsonLexer, JsonToken},
    quota::ScriptQuota,
};

pub(super) struct DecodeSettings {
    pub(super) depth_max: usize,
    /// Whether a number may have a plus sign or leading zeros, or be `inf` or `nan`.
    pub(super) allows_invalid_numbers: bool,
    /// The metatable that each array gets.
    pub(super) array_mark: Option<Table>,
}

pub(super) fn decode(
    lua: &Lua,
    quota: ScriptQuota,
    json: &[u8],
    settings: DecodeSettings,
) -> Result<Value, LuaCodecError> {
    if let [0, _, ..] | [_, 0, ..] = json {
        return Err(LuaCodecError::Invalid("JSON parser does not support UTF-16 or UTF-32".into()));
    }

    let DecodeSettings { depth_max, allows_invalid_numbers, array_mark } = settings;
    let lexer = JsonLexer { lua, quota, json, allows_invalid_numbers, start: 0, end: 0 };
    let mut parser = JsonParser { lexer, depth_max, array_mark, open: Vec::new() };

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

#[derive(Clone, Copy)]
enum TableKind {
    Array,
    Object,
}

impl TableKind {
    fn is_closed_by(self, token: &JsonToken) -> bool {
        match self {
            Self::Array => matches!(token, JsonToken::Punctuation(b']')),
            Self::Object => matches!(token, JsonToken::Punctuation(b'}')),
        }
    }
}

/// A table whose next element is being read.
enum OpenTable {
    Array(Table),
    Object { table: Table, field_name: Value },
}

struct JsonParser<'a> {
    lexer: JsonLexer<'a>,
    depth_max: usize,
    array_mark: Option<Table>,
    /// The stack of open tables.
    open: Vec<OpenTable>,
}

impl JsonParser<'_> {
    fn start_value(&mut self, token: JsonToken) -> Result<ParseStep, LuaCodecError> {
        match token {
            JsonToken::Scalar(value) => Ok(ParseStep::StoreValue(value)),
            JsonToken::Punctuation(b'[') => self.start_table(TableKind::Array),
            JsonToken::Punctuation(b'{') => self.start_table(TableKind::Object),
            other => Err(self.lexer.unexpected("value", &other)),
        }
    }

    fn start_table(&mut self, kind: TableKind) -> Result<ParseStep, LuaCodecError> {
        if self.open.len() >= self.depth_max {
            return Err(LuaCodecError::Invalid(format!(
                "Found too many nested data structures ({}) at character {}",
                self.open.len() + 1,
                self.lexer.end
            )));
        }

        let table = self.lexer.lua.create_table()?;
        if let (TableKind::Array, Some(mark)) = (kind, &self.array_mark) {
            table.set_metatable(Some(mark.clone()))?;
        }

        let first = self.lexer.next()?;
        if kind.is_closed_by(&first) {
            return Ok(ParseStep::StoreValue(Value::Table(table)));
        }
        self.start_element(table, kind, first)
    }

    /// Opens `table` for the element that starts with the token `first`.
    fn start_element(
        &mut self,
        table: Table,
        kind: TableKind,
        first: JsonToken,
    ) -> Result<ParseStep, LuaCodecError> {
        match kind {
            TableKind::Array => {
                self.open.push(OpenTable::Array(table));
                Ok(ParseStep::StartValue(first))
            }
            TableKind::Object => {
                let field_name = self.field_name(first)?;
                self.open.push(OpenTable::Object { table, field_name });
                Ok(ParseStep::StartValue(self.lexer.next()?))
            }
        }
    }

    /// Returns the name that a token holds, and reads the colon after it.
    fn field_name(&mut self, token: JsonToken) -> Result<Value, LuaCodecError> {
        let JsonToken::Scalar(name @ Value::String(_)) = token else {
            return Err(self.lexer.unexpected("object key string", &token));
        };

        match self.lexer.next()? {
            JsonToken::Punctuation(b':') => Ok(name),
            other => Err(self.lexer.unexpected("colon", &other)),
        }
    }

    /// Stores an element, and then either closes its table or starts the next element.
    fn store_value(&mut self, parent: OpenTable, value: Value) -> Result<ParseStep, LuaCodecError> {
        let (table, kind) = match parent {
            OpenTable::Array(table) => {
                table.raw_push(&value)?;
                (table, TableKind::Array)
            }
            OpenTable::Object { table, field_name } => {
                table.raw_set(field_name, &value)?;
                (table, TableKind::Object)
            }
        };

        let token = self.lexer.next()?;
        if kind.is_closed_by(&token) {
            return Ok(ParseStep::StoreValue(Value::Table(table)));
        }
        if matches!(token, JsonToken::Punctuation(b',')) {
            let first = self.lexer.next()?;
            return self.start_element(table, kind, first);
        }

        let expected = match kind {
            TableKind::Array => "comma or array end",
            TableKind::Object => "comma or object end",
        };
        Err(self.lexer.unexpected(expected, &token))
    }

    /// Returns the value of the document, which nothing may follow.
    fn finish(&mut self, value: Value) -> Result<Value, LuaCodecError> {
        match self.lexer.next()? {
            JsonToken::End => Ok(value),
            other => Err(self.lexer.unexpected("the end", &other)),
        }
    }
}
