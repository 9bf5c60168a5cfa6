//! A JSON array as a source of items: where each of them ends is found byte by byte, so that the array is never held.

use crate::text_encoding::without_mark;

/// How many bytes belong to an item, and what follows them.
#[derive(Clone, Copy)]
pub(super) enum Found {
    /// The item goes on.
    Part(usize),
    /// The item ends there.
    Item(usize),
    /// The array ends there, without another item.
    End(usize),
}

/// Finds the ends of items, whatever is in them. What is wrong within an item, its parser says.
#[derive(Debug, Default)]
pub(super) struct Items {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// In a number, or another word without an end of its own.
    in_word: bool,
}

impl Items {
    /// Looks at the next bytes.
    pub(super) fn find(&mut self, part: &[u8]) -> Found {
        for (at, byte) in part.iter().enumerate() {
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
                b']' | b'}' | b',' | b' ' | b'\t' | b'\r' | b'\n' if self.in_word => {
                    return self.item(at);
                }
                b']' => return Found::End(at + 1),
                b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
                _ => self.in_word = true,
            }
        }
        Found::Part(part.len())
    }

    const fn item(&mut self, end: usize) -> Found {
        self.in_word = false;
        Found::Item(end)
    }
}

/// How many bytes stand before the first item, where the input is an array, or an object whose member `items` is one.
pub(super) fn opening(beginning: &[u8]) -> Option<usize> {
    let mut rest = without_mark(beginning).trim_ascii_start();
    if let Some(object) = rest.strip_prefix(b"{") {
        let value = object.trim_ascii_start().strip_prefix(br#""items""#)?.trim_ascii_start();
        rest = value.strip_prefix(b":")?.trim_ascii_start();
    }
    rest.strip_prefix(b"[").map(|items| beginning.len() - items.len())
}

/// Whether what follows an item is more of an array: no line begins like this.
pub(super) fn goes_on(rest: &[u8]) -> bool {
    matches!(rest.trim_ascii_start(), [b',' | b']', ..])
}

/// An item without what separates it from the one before.
pub(super) fn without_separator(item: &[u8]) -> &[u8] {
    let text = item.trim_ascii_start();
    text.strip_prefix(b",").unwrap_or(text).trim_ascii_start()
}

/// How many bytes after the end of an array say nothing: white space, and the end of the object around it.
pub(super) fn closing(rest: &[u8]) -> usize {
    rest.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == b'}').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The items of an array that comes in pieces of so many bytes.
    fn items(array: &str, piece: usize) -> (Vec<String>, usize) {
        let bytes = array.as_bytes();
        let mut at = opening(bytes).expect("an array");
        let (mut items, mut item, mut found) = (Items::default(), Vec::new(), Vec::new());
        while at < bytes.len() {
            let part = &bytes[at..bytes.len().min(at + piece)];
            let (taken, ends) = match items.find(part) {
                Found::Part(taken) => (taken, false),
                Found::Item(taken) => (taken, true),
                Found::End(taken) => return (found, at + taken),
            };
            item.extend_from_slice(&part[..taken]);
            at += taken;
            if ends {
                found.push(String::from_utf8(without_separator(&item).to_vec()).expect("UTF-8"));
                item.clear();
            }
        }
        (found, at)
    }

    #[test]
    fn items_end_where_they_do_however_the_array_comes() {
        let strange = r#"{"a]": "\"}],\\", "b": [{}, [1]]}"#;
        let array =
            format!("\u{feff}\n {{ \"items\" : [ {strange} ,\n{strange},1, \"],\\\"\",null ] }} ");
        for piece in [1, 2, 7, 1_000] {
            let (found, end) = items(&array, piece);
            assert_eq!(found, [strange, strange, "1", r#""],\"""#, "null"], "in pieces of {piece}");
            assert_eq!(closing(&array.as_bytes()[end..]), " } ".len());
        }
        assert_eq!(items("[]", 1), (Vec::new(), 2));
        assert_eq!(items("[1", 9), (Vec::new(), 2), "what may go on is no item yet");
        for other in ["", "{\"key\": []}", "{\"items\": 1}", "x[", "{\"items"] {
            assert_eq!(opening(other.as_bytes()), None, "{other}");
        }
    }
}
