//! A JSON array as a source of items: where each of them ends is found byte by byte, so that the array is never held.

use crate::text_encoding::strip_bom;

/// How many bytes belong to an item, and what follows them.
#[derive(Clone, Copy)]
pub(super) enum ScanResult {
    /// The item goes on.
    Incomplete(usize),
    /// The item ends there.
    Item(usize),
    /// The array ends there, without another item.
    End(usize),
}

/// Finds the ends of items, whatever is in them. What is wrong within an item, its parser says.
#[derive(Debug, Default)]
pub(super) struct ArrayScanner {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// In a number, or another word without an end of its own.
    in_literal: bool,
}

impl ArrayScanner {
    /// Looks at the next bytes.
    pub(super) fn scan(&mut self, chunk: &[u8]) -> ScanResult {
        for (at, byte) in chunk.iter().enumerate() {
            if self.in_string {
                match byte {
                    _ if self.is_escaped => self.is_escaped = false,
                    b'\\' => self.is_escaped = true,
                    b'"' => {
                        self.in_string = false;
                        if self.depth == 0 {
                            return self.item(at + 1);
                        }
                    }
                    _ => {}
                }
                continue;
            }
            match byte {
                b'"' => self.in_string = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth > 0 => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return self.item(at + 1);
                    }
                }
                _ if self.depth > 0 => {}
                b']' | b'}' | b',' | b' ' | b'\t' | b'\r' | b'\n' if self.in_literal => {
                    return self.item(at);
                }
                b']' => return ScanResult::End(at + 1),
                b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
                _ => self.in_literal = true,
            }
        }
        ScanResult::Incomplete(chunk.len())
    }

    const fn item(&mut self, end: usize) -> ScanResult {
        self.in_literal = false;
        ScanResult::Item(end)
    }
}

/// How many bytes stand before the first item, where the input is an array, or an object whose member `items` is one.
pub(super) fn opening_len(beginning: &[u8]) -> Option<usize> {
    let mut rest = strip_bom(beginning).trim_ascii_start();
    if let Some(object) = rest.strip_prefix(b"{") {
        let value = object.trim_ascii_start().strip_prefix(br#""items""#)?.trim_ascii_start();
        rest = value.strip_prefix(b":")?.trim_ascii_start();
    }
    rest.strip_prefix(b"[").map(|items| beginning.len() - items.len())
}

/// Whether what follows an item is more of an array: no line begins like this.
pub(super) fn continues_array(rest: &[u8]) -> bool {
    matches!(rest.trim_ascii_start(), [b',' | b']', ..])
}

/// An item without what separates it from the one before.
pub(super) fn without_separator(item: &[u8]) -> &[u8] {
    let text = item.trim_ascii_start();
    text.strip_prefix(b",").unwrap_or(text).trim_ascii_start()
}

/// How many bytes after the end of an array say nothing: white space, and the end of the object around it.
pub(super) fn closing_len(rest: &[u8]) -> usize {
    rest.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == b'}').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The items of an array that comes in pieces of so many bytes.
    fn items(array: &str, chunk_size: usize) -> (Vec<String>, usize) {
        let bytes = array.as_bytes();
        let mut at = opening_len(bytes).expect("an array");
        let (mut items, mut item, mut found) = (ArrayScanner::default(), Vec::new(), Vec::new());
        while at < bytes.len() {
            let chunk = &bytes[at..bytes.len().min(at + chunk_size)];
            let (consumed, ends) = match items.scan(chunk) {
                ScanResult::Incomplete(consumed) => (consumed, false),
                ScanResult::Item(consumed) => (consumed, true),
                ScanResult::End(consumed) => return (found, at + consumed),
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
        let array =
            format!("\u{feff}\n {{ \"items\" : [ {tricky} ,\n{tricky},1, \"],\\\"\",null ] }} ");
        for chunk_size in [1, 2, 7, 1_000] {
            let (found, end) = items(&array, chunk_size);
            assert_eq!(
                found,
                [tricky, tricky, "1", r#""],\"""#, "null"],
                "in pieces of {chunk_size}"
            );
            assert_eq!(closing_len(&array.as_bytes()[end..]), " } ".len());
        }
        assert_eq!(items("[]", 1), (Vec::new(), 2));
        assert_eq!(items("[1", 9), (Vec::new(), 2), "what may go on is no item yet");
        for other in ["", "{\"key\": []}", "{\"items\": 1}", "x[", "{\"items"] {
            assert_eq!(opening_len(other.as_bytes()), None, "{other}");
        }
    }
}
