//! Splits an *inline* command, which is one line of text, into its arguments. The quoting and
//! escaping rules are those of `redis-cli`.

/// Returns the unquoted words of a line, or `None` if its quotes are unbalanced.
pub(super) fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// Returns the first word without its quotes, and the rest of the line. Returns `None` if a quote
/// is not closed, or if the word continues after it.
fn word(line: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let plain_end =
        line.iter().position(|byte| byte.is_ascii_whitespace() || matches!(byte, b'"' | b'\''));
    let (plain, after_plain) = line.split_at(plain_end.unwrap_or(line.len()));
    let mut word = plain.to_vec();

    let [quote @ (b'"' | b'\''), quoted @ ..] = after_plain else {
        return Some((word, after_plain));
    };
    let after_quotes = unquote(quoted, *quote, &mut word)?;

    let ends_word = after_quotes.first().is_none_or(u8::is_ascii_whitespace);
    ends_word.then_some((word, after_quotes))
}

/// Appends the text up to the closing `quote` to `word`, and returns the text after that quote.
/// Returns `None` if the quote is not closed.
fn unquote<'a>(mut text: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        if let Some(after_quote) = text.strip_prefix(&[quote]) {
            return Some(after_quote);
        }

        let (byte, after_byte) =
            if quote == b'"' { double_quoted_byte(text)? } else { single_quoted_byte(text)? };
        word.push(byte);
        text = after_byte;
    }
}

/// Splits off one byte or escape sequence, such as `\n` or `\x41`.
fn double_quoted_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    if let [b'\\', b'x', high, low, after @ ..] = text
        && let Some(byte) = hex_byte(*high, *low)
    {
        return Some((byte, after));
    }

    match text {
        [b'\\', escaped, after @ ..] => Some((unescape(*escaped), after)),
        [byte, after @ ..] => Some((*byte, after)),
        [] => None,
    }
}

/// Splits off one byte or `\'`, which is the only escape sequence inside single quotes.
const fn single_quoted_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    match text {
        [b'\\', b'\'', after @ ..] => Some((b'\'', after)),
        [byte, after @ ..] => Some((*byte, after)),
        [] => None,
    }
}

fn hex_byte(high: u8, low: u8) -> Option<u8> {
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    u8::try_from(high << 4 | low).ok()
}

/// Returns the byte that a backslash and `escaped` stand for.
const fn unescape(escaped: u8) -> u8 {
    match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}
