//! Splits the input of `kvstore batch` into items. The items stay raw JSON, which the server
//! validates.

use anyhow::{anyhow, ensure};
use kvstore_transfer::explain_syntax_error;
use kvstore_types::limits::BATCH_ITEMS_MAX;
use serde::Deserialize;
use serde_json::value::RawValue;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchDocument<'a> {
    #[serde(borrow)]
    items: Vec<&'a RawValue>,
}

/// Parses the input as a JSON array, an object with an `items` field, or NDJSON.
pub(super) fn parse_items(text: &str) -> anyhow::Result<Vec<&RawValue>> {
    let trimmed = text.trim();
    let raw: Vec<&RawValue> = if trimmed.starts_with('[') {
        serde_json::from_str(trimmed).map_err(|error| {
            syntax_error(text)
                .unwrap_or_else(|| anyhow!("the input is not a valid array of items: {error}"))
        })?
    } else if let Ok(BatchDocument { items }) = serde_json::from_str(trimmed) {
        items
    } else {
        parse_ndjson(text)?
    };

    ensure!(
        raw.len() <= BATCH_ITEMS_MAX,
        "the input has {} items, but the batch limit is {BATCH_ITEMS_MAX}; use `kvstore import` \
         instead",
        raw.len()
    );
    Ok(raw)
}

fn parse_ndjson(text: &str) -> anyhow::Result<Vec<&RawValue>> {
    let mut items = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }

        let item = serde_json::from_str(line).map_err(|error| {
            syntax_error(text)
                .unwrap_or_else(|| anyhow!("line {}: invalid JSON: {error}", index + 1))
        })?;
        items.push(item);
    }
    Ok(items)
}

/// Describes the first syntax error in the input, unless the input only ends too early.
fn syntax_error(text: &str) -> Option<anyhow::Error> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let error = documents.find_map(Result::err)?;
    let cause = explain_syntax_error(text, &error, |line_before_error: &str| {
        format!("column {}", line_before_error.chars().count() + 1)
    })?;
    Some(anyhow!("line {}: invalid JSON: {cause}", error.line()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn array_object_and_ndjson_parse_to_the_same_items() {
        let (a, b) = (r#"{"key":"a","value":"1"}"#, r#"{"key":"b","value":"2","if_match":3}"#);
        let texts = |text: &str| {
            parse_items(text)
                .expect("items")
                .iter()
                .map(|item| item.get().to_owned())
                .collect::<Vec<_>>()
        };
        for text in
            [format!("{a}\n\n{b}"), format!("[{a},\n{b}]"), format!("{{\"items\": [{a}, {b}]}}\n")]
        {
            assert_eq!(texts(&text), [a, b], "{text}");
        }
        let one = parse_items(a).expect("one line is one item");
        assert_eq!(one.len(), 1);
        assert_eq!(parse_items(" \n").expect("no items").len(), 0);
        assert!(
            parse_items(&format!("{a}\n{{"))
                .expect_err("a bad line")
                .to_string()
                .starts_with("line 2: ")
        );
    }
}
