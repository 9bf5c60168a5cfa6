//! Cases for clauses C3 and C7: key order, and how start, end and prefix restrict a range.

use kvstore_types::{
    Condition, Consistency, Entry, Expiry, Item, Key, KeyFilter, KeyRange, Mutation, Projection,
    RangeQuery,
    limits::{BATCH_ITEMS_MAX, KEY_CHARS_MAX},
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, key_of, keys, put},
};

cases! {
    keys_are_ordered_by_their_bytes: ["C3"],
    start_and_end_are_inclusive: ["C7"],
    start_end_and_prefix_restrict_together: ["C7", "C3"],
    cursor_can_be_at_any_position: ["C6", "C7"],
    prefixes_of_the_highest_code_points_are_bounded_correctly: ["C7"],
    filter_selects_keys_that_contain_a_substring: ["C6", "C7"],
    filtered_scan_advances_without_matches: ["C5", "C6", "C7"],
    access_document_is_excluded_from_ranges: ["C32"],
}

/// Returns keys that sort differently by bytes, by UTF-16, by case and by locale, including keys
/// that are prefixes of one another.
fn unusual_keys() -> Vec<String> {
    let long = |text: &str| text.repeat(KEY_CHARS_MAX);
    [
        "\u{1}",
        " ",
        "!",
        "/",
        "0",
        "10",
        "9",
        "A",
        "B",
        "Z",
        "a",
        "a\u{1}",
        "a ",
        "a/",
        "a/b",
        "a/b/",
        "aa",
        "ab",
        "aé",
        "b",
        "z",
        "~",
        "\u{7f}",
        "\u{80}",
        "É",
        "é",
        "é\u{1}",
        "éa",
        "éé",
        "ê",
        "ÿ",
        "\u{7ff}",
        "\u{800}",
        "\u{d7ff}",
        "\u{e000}",
        "\u{ff61}",
        "\u{fffd}",
        "\u{ffff}",
        "\u{10000}",
        "\u{1f600}",
        "\u{10fffe}",
        "\u{10ffff}",
        "\u{10ffff}\u{10ffff}",
        "e\u{301}",
        "ß",
        "ss",
        "ı",
        "I",
        "i",
    ]
    .map(str::to_owned)
    .into_iter()
    .chain([long("a"), long("é"), long("\u{10ffff}"), format!("{}b", "a".repeat(254))])
    .collect()
}

async fn write_unusual_keys(harness: &TestStore) -> Result<Vec<Key>, CaseError> {
    let mut sorted: Vec<_> =
        unusual_keys().iter().map(|key| key_of(key)).collect::<Result<_, _>>()?;
    // Write the keys in an order that is neither ascending nor descending.
    sorted.sort_by_key(|key| {
        key.as_bytes().iter().map(|byte| u64::from(byte.reverse_bits())).sum::<u64>()
    });
    harness.apply(sorted.iter().map(|key| put(key.as_str(), key.as_bytes())).collect()).await?;
    sorted.sort_by(|a, b| a.as_bytes().cmp(b.as_bytes()));
    Ok(sorted)
}

async fn keys_are_ordered_by_their_bytes(harness: TestStore) -> Result<(), CaseError> {
    let sorted = write_unusual_keys(&harness).await?;
    for reverse in [false, true] {
        for limit in [1, 4, 10_000] {
            let read = harness
                .entries(RangeQuery { reverse, limit, ..RangeQuery::of(KeyRange::all()) })
                .await?;
            let mut expected: Vec<_> = sorted.iter().map(Key::as_str).collect();
            if reverse {
                expected.reverse();
            }
            ensure_eq!(keys(&read), expected, "the keys, reverse: {reverse}, in pages of {limit}");
            ensure!(
                read.iter().all(|entry| entry.value.as_deref() == Some(entry.key.as_bytes())),
                "each value should match its key"
            );
        }
    }
    Ok(())
}

async fn access_document_is_excluded_from_ranges(harness: TestStore) -> Result<(), CaseError> {
    let key = Key::of_access_document();
    let item = |value: String, condition| Item {
        key: key.clone(),
        mutation: Mutation::put(value.into(), Expiry::default()),
        condition,
    };
    let long = "x".repeat(10_000);
    harness
        .apply(vec![
            item("first".into(), Some(Condition::Absent)),
            put("a", "x"),
            put("\u{1}", "x"),
        ])
        .await?;
    harness.apply(vec![item(long.clone(), Some(Condition::Present))]).await?;
    let read = harness.store.read(&key, Projection::Full, Consistency::Linearizable).await?;
    ensure_eq!(
        read.and_then(|entry| entry.value).as_deref(),
        Some(long.as_bytes()),
        "the access document should be readable by its key"
    );
    for (reverse, limit) in [(false, 1), (true, 1), (false, 100), (true, 100)] {
        let read = harness
            .entries(RangeQuery { reverse, limit, ..RangeQuery::of(KeyRange::all()) })
            .await?;
        ensure_eq!(read.len(), 2, "keys in pages of {limit}, reverse: {reverse}");
    }
    Ok(())
}

async fn start_and_end_are_inclusive(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(["a", "b", "b\u{1}", "c", "d"].map(|key| put(key, "x")).to_vec()).await?;
    for (start, end, expected) in [
        (Some("b"), Some("c"), vec!["b", "b\u{1}", "c"]),
        (Some("b"), Some("b"), vec!["b"]),
        (Some("bb"), Some("bz"), vec![]),
        (None, Some("b"), vec!["a", "b"]),
        (Some("c"), None, vec!["c", "d"]),
        (Some("e"), None, vec![]),
        (None, Some("A"), vec![]),
    ] {
        let ends = (start.map(key_of).transpose()?, end.map(key_of).transpose()?);
        let read = harness.entries(RangeQuery::of(KeyRange::new(ends.0, ends.1, None)?)).await?;
        ensure_eq!(keys(&read), expected, "from {start:?} to {end:?}");
    }
    Ok(())
}

/// Values for start, end and prefix that cover every relative position and edge case.
const BOUNDS: [&str; 10] =
    ["A", "a", "a/", "aa", "b", "é", "é\u{1}", "\u{ffff}", "\u{10ffff}", "\u{10ffff}\u{10ffff}"];

fn bounds() -> impl Iterator<Item = Option<&'static str>> + Clone {
    std::iter::once(None).chain(BOUNDS.into_iter().map(Some))
}

async fn start_end_and_prefix_restrict_together(harness: TestStore) -> Result<(), CaseError> {
    let sorted = write_unusual_keys(&harness).await?;
    for start in bounds() {
        for end in bounds() {
            for prefix in bounds() {
                let ends = (start.map(key_of).transpose()?, end.map(key_of).transpose()?);
                let Ok(range) = KeyRange::new(ends.0, ends.1, prefix) else { continue };
                let expected: Vec<_> = sorted
                    .iter()
                    .filter(|key| in_range(key, start, end, prefix))
                    .map(Key::as_str)
                    .collect();
                check_both_directions(
                    &harness,
                    range,
                    &expected,
                    &format!("start {start:?}, end {end:?}, prefix {prefix:?}"),
                )
                .await?;
            }
        }
    }
    Ok(())
}

/// The reference implementation of clause C7, which compares keys as bytes.
fn in_range(key: &Key, start: Option<&str>, end: Option<&str>, prefix: Option<&str>) -> bool {
    let bytes = key.as_bytes();
    start.is_none_or(|start| bytes >= start.as_bytes())
        && end.is_none_or(|end| bytes <= end.as_bytes())
        && prefix.is_none_or(|prefix| bytes.starts_with(prefix.as_bytes()))
}

async fn check_both_directions(
    harness: &TestStore,
    range: KeyRange,
    expected: &[&str],
    context: &str,
) -> Result<(), CaseError> {
    let forward = RangeQuery { projection: Projection::Header, ..RangeQuery::of(range) };
    ensure_eq!(keys(&harness.entries(forward.clone()).await?), expected, "{context}");
    let backward = harness.entries(RangeQuery { reverse: true, ..forward }).await?;
    let reversed: Vec<_> = backward.into_iter().rev().collect::<Vec<Entry>>();
    ensure_eq!(keys(&reversed), expected, "{context}, reverse");
    Ok(())
}

async fn cursor_can_be_at_any_position(harness: TestStore) -> Result<(), CaseError> {
    let sorted = write_unusual_keys(&harness).await?;
    let range = KeyRange::new(Some(key_of("a")?), Some(key_of("é")?), None)?;
    // The cursors are before the range, on and between its keys, at its ends, and after it.
    for after in ["\u{1}", "A", "Zz", "a", "a/a", "aa", "q", "z", "é", "é\u{1}", "ê", "\u{10ffff}"]
    {
        for reverse in [false, true] {
            let after = key_of(after)?;
            let scan = RangeQuery {
                reverse,
                after: Some(after.clone()),
                limit: 3,
                ..RangeQuery::of(range.clone())
            };
            let mut expected: Vec<_> = sorted
                .iter()
                .filter(|key| in_range(key, Some("a"), Some("é"), None))
                .filter(|key| if reverse { **key < after } else { **key > after })
                .map(Key::as_str)
                .collect();
            if reverse {
                expected.reverse();
            }
            ensure_eq!(
                keys(&harness.entries(scan).await?),
                expected,
                "after {after:?}, reverse: {reverse}"
            );
        }
    }
    Ok(())
}

async fn prefixes_of_the_highest_code_points_are_bounded_correctly(
    harness: TestStore,
) -> Result<(), CaseError> {
    let sorted = write_unusual_keys(&harness).await?;
    let long = "\u{10ffff}".repeat(KEY_CHARS_MAX);
    for prefix in [
        "\u{7f}",
        "\u{7ff}",
        "\u{d7ff}",
        "\u{ffff}",
        "\u{10ffff}",
        "\u{10ffff}\u{10ffff}",
        &long,
        "é",
        "éé",
        "nothing",
    ] {
        let expected: Vec<_> =
            sorted.iter().map(Key::as_str).filter(|key| key.starts_with(prefix)).collect();
        check_both_directions(
            &harness,
            KeyRange::prefix(prefix),
            &expected,
            &format!("prefix {:?}...", prefix.chars().next()),
        )
        .await?;
    }
    check_both_directions(
        &harness,
        KeyRange::prefix(""),
        &sorted.iter().map(Key::as_str).collect::<Vec<_>>(),
        "an empty prefix",
    )
    .await
}

async fn filter_selects_keys_that_contain_a_substring(harness: TestStore) -> Result<(), CaseError> {
    write_unusual_keys(&harness).await?;
    // These keys contain characters that are special in database patterns.
    harness
        .apply(
            ["100%", "100_a", "100xa", "a\\b", "a%b", "A%B", "[ab]", "a*b"]
                .map(|key| put(key, key))
                .to_vec(),
        )
        .await?;
    let stored: Vec<_> = harness.contents().await?.into_iter().map(|entry| entry.key).collect();
    for text in [
        "%",
        "_",
        "\\",
        "a",
        "A",
        "é",
        "[ab]",
        "*",
        "0%",
        "b/",
        "\u{1}",
        "nothing",
        &"a".repeat(KEY_CHARS_MAX),
    ] {
        for prefix in ["", "a", "é"] {
            for (filter, from) in [
                (KeyFilter::contains(text), 0),
                (KeyFilter::contains_behind(prefix, text), prefix.len()),
            ] {
                let matches = |key: &&Key| {
                    key.as_str().starts_with(prefix) && key.as_str()[from..].contains(text)
                };
                let mut expected: Vec<_> = stored.iter().filter(matches).map(Key::as_str).collect();
                for (reverse, limit, projection) in [
                    (false, 1, Projection::Full),
                    (true, 2, Projection::Header),
                    (false, 100, Projection::Full),
                ] {
                    let scan = RangeQuery {
                        filter: Some(filter.clone()),
                        reverse,
                        limit,
                        projection,
                        ..RangeQuery::of(KeyRange::prefix(prefix))
                    };
                    let read = harness.entries(scan).await?;
                    expected.sort_unstable();
                    if reverse {
                        expected.reverse();
                    }
                    ensure_eq!(
                        keys(&read),
                        expected,
                        "keys with {text:?} under {prefix:?}, reverse: {reverse}, in pages of \
                         {limit}"
                    );
                    let has_value = projection == Projection::Full;
                    ensure!(
                        read.iter().all(|entry| entry.value.is_some() == has_value),
                        "with filter {text:?}, entries must have values only in a full read (full \
                         read: {has_value})"
                    );
                }
            }
        }
    }
    Ok(())
}

async fn filtered_scan_advances_without_matches(harness: TestStore) -> Result<(), CaseError> {
    // Write more keys than one page examines.
    for batch in 0..11 {
        harness
            .apply(
                (0..BATCH_ITEMS_MAX)
                    .map(|item| put(&format!("{batch:02}/{item:04}"), ""))
                    .collect(),
            )
            .await?;
    }
    harness.put("05/wanted", "v").await?;
    for reverse in [false, true] {
        let scan = RangeQuery {
            filter: Some(KeyFilter::contains("want")),
            limit: 1,
            reverse,
            ..RangeQuery::of(KeyRange::all())
        };
        let pages = harness.pages(scan.clone()).await?;
        ensure!(pages.len() > 1, "the search should take more than one page, reverse: {reverse}");
        let found: Vec<_> = pages.iter().flat_map(|page| keys(&page.entries)).collect();
        ensure_eq!(found, ["05/wanted"], "the matching keys, reverse: {reverse}");
        let none =
            harness.pages(RangeQuery { filter: Some(KeyFilter::contains("none")), ..scan }).await?;
        ensure!(
            none.len() > 1 && none.iter().all(|page| page.entries.is_empty()),
            "{} pages for a filter that matches nothing",
            none.len()
        );
    }
    Ok(())
}
