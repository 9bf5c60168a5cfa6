//! Splits a JSON array into items by scanning it byte by byte, so that the entire array is never
//! held in memory.

/// The result of scanning a chunk, with the number of bytes consumed.
#[derive(Clone, Copy)]
pub(crate) enum ScanResult {
    /// The current item continues in the next chunk.
    Incomplete(usize),
    /// The current item ends at this offset.
    Item(usize),
    /// The array ends at this offset, without a further item.
    ArrayEnd(usize),
}

impl ScanResult {
    /// Returns the number of bytes that were consumed.
    pub(crate) const fn bytes(self) -> usize {
        match self {
            Self::Incomplete(bytes) | Self::Item(bytes) | Self::ArrayEnd(bytes) => bytes,
        }
    }

    /// Returns whether the item or the array ends in this chunk.
    pub(crate) const fn is_complete(self) -> bool {
        !matches!(self, Self::Incomplete(_))
    }
}

/// Finds item boundaries without validating the items. Syntax errors are reported later, when each
/// item is parsed.
#[derive(Debug, Default)]
pub(crate) struct ArrayScanner {
    /// The number of open objects and arrays in the current item.
    depth: usize,
    string: StringState,
    /// Whether the scanner is inside a number or another literal that has no closing delimiter.
    in_literal: bool,
}

/// The position of the scanner relative to a JSON string.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum StringState {
    #[default]
    Outside,
    Inside,
    AfterBackslash,
}

impl ArrayScanner {
    /// Scans the next chunk of the array.
    pub(crate) fn scan(&mut self, chunk: &[u8]) -> ScanResult {
        for (offset, byte) in chunk.iter().enumerate() {
            if let Some(result) = self.scan_byte(*byte, offset) {
                return result;
            }
        }

        ScanResult::Incomplete(chunk.len())
    }

    /// Returns a result if the item or the array ends at this byte.
    fn scan_byte(&mut self, byte: u8, offset: usize) -> Option<ScanResult> {
        if self.string != StringState::Outside {
            self.string = self.string.after(byte);
            let ends_item = self.string == StringState::Outside && self.depth == 0;
            return ends_item.then(|| self.end_item(offset + 1));
        }

        if byte == b'"' {
            self.string = StringState::Inside;
        } else if matches!(byte, b'{' | b'[') {
            self.depth += 1;
        } else if self.depth == 0 {
            return self.scan_top_level_byte(byte, offset);
        } else if matches!(byte, b'}' | b']') {
            self.depth -= 1;
            if self.depth == 0 {
                return Some(self.end_item(offset + 1));
            }
        }
        None
    }

    /// Scans a byte that is outside the strings, objects and arrays of an item.
    fn scan_top_level_byte(&mut self, byte: u8, offset: usize) -> Option<ScanResult> {
        let is_separator = matches!(byte, b',' | b' ' | b'\t' | b'\r' | b'\n');
        let ends_literal = is_separator || matches!(byte, b']' | b'}');
        if self.in_literal && ends_literal {
            // The byte is not part of the literal, so the next scan sees it again.
            return Some(self.end_item(offset));
        }
        if byte == b']' {
            return Some(ScanResult::ArrayEnd(offset + 1));
        }

        if !is_separator {
            self.in_literal = true;
        }
        None
    }

    const fn end_item(&mut self, end: usize) -> ScanResult {
        self.in_literal = false;
        ScanResult::Item(end)
    }
}

impl StringState {
    /// Returns the state after the next byte of a string.
    const fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::Inside, b'\\') => Self::AfterBackslash,
            (Self::Inside, b'"') => Self::Outside,
            _ => Self::Inside,
        }
    }
}

/// Returns the offset of the first item if the input starts with an array, or with an object whose
/// first field is the array `items`.
pub(crate) fn opening_len(beginning: &[u8]) -> Option<usize> {
    let mut rest = beginning.trim_ascii_start();
    if let Some(object) = rest.strip_prefix(b"{") {
        let value = object.trim_ascii_start().strip_prefix(br#""items""#)?.trim_ascii_start();
        rest = value.strip_prefix(b":")?.trim_ascii_start();
    }
    rest.strip_prefix(b"[").map(|items| beginning.len() - items.len())
}

/// Returns whether the bytes after an item continue an array. No NDJSON line starts with a comma or
/// a closing bracket.
pub(crate) fn continues_array(rest: &[u8]) -> bool {
    matches!(rest.trim_ascii_start(), [b',' | b']', ..])
}

/// Strips the leading comma and whitespace from an item.
pub(crate) fn without_separator(item: &[u8]) -> &[u8] {
    let text = item.trim_ascii_start();
    text.strip_prefix(b",").unwrap_or(text).trim_ascii_start()
}

/// Returns the number of bytes to ignore after the array: whitespace and the closing brace of an
/// enclosing object.
pub(crate) fn closing_len(rest: &[u8]) -> usize {
    rest.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == b'}').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits an array that arrives in chunks of the given size.
    fn items(array: &str, chunk_size: usize) -> (Vec<String>, usize) {
        let bytes = array.as_bytes();
        let mut at = opening_len(bytes).expect("an array");
        let (mut items, mut item, mut found) = (ArrayScanner::default(), Vec::new(), Vec::new());
        while at < bytes.len() {
            let chunk = &bytes[at..bytes.len().min(at + chunk_size)];
            let (consumed, ends) = match items.scan(chunk) {
                ScanResult::Incomplete(consumed) => (consumed, false),
                ScanResult::Item(consumed) => (consumed, true),
                ScanResult::ArrayEnd(consumed) => return (found, at + consumed),
            };
            item.extend_from_slice(&chunk[..consumed]);
            at += consumed;
            if ends {
                found.push(String::from_utf8(without_separator(&item).to_vec()).expect("UTF-8"));
                item.clear();
            }
        }
        (found, at)
    }

    #[test]
    fn item_boundaries_do_not_depend_on_chunk_size() {
        let tricky = r#"{"a]": "\"}],\\", "b": [{}, [1]]}"#;
        let array = format!("\n {{ \"items\" : [ {tricky} ,\n{tricky},1, \"],\\\"\",null ] }} ");
        for chunk_size in [1, 2, 7, 1_000] {
            let (found, end) = items(&array, chunk_size);
            assert_eq!(
                found,
                [tricky, tricky, "1", r#""],\"""#, "null"],
                "chunk size {chunk_size}"
            );
            assert_eq!(closing_len(&array.as_bytes()[end..]), " } ".len());
        }
        assert_eq!(items("[]", 1), (Vec::new(), 2));
        assert_eq!(
            items("[1", 9),
            (Vec::new(), 2),
            "an unterminated number is not a complete item"
        );
        for other in ["", "{\"key\": []}", "{\"items\": 1}", "x[", "{\"items"] {
            assert_eq!(opening_len(other.as_bytes()), None, "{other}");
        }
    }
}
