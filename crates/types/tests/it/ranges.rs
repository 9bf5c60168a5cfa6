//! Checks that the byte bounds of a range select exactly the keys that it contains, for arbitrary
//! keys, bounds and prefixes.

use kvstore_types::{Key, KeyRange};
use proptest::prelude::*;

/// Generates short strings from adjacent characters and from characters at the boundaries between
/// UTF-8 encoding lengths.
fn text() -> impl Strategy<Value = String> {
    let character = prop::sample::select(
        &[
            '\u{1}',
            'a',
            'b',
            '\u{7f}',
            '\u{80}',
            'é',
            '\u{7ff}',
            '\u{800}',
            '\u{ffff}',
            '\u{10000}',
            '\u{10ffff}',
        ][..],
    );
    prop::collection::vec(character, 1..4).prop_map(|characters| characters.into_iter().collect())
}

fn key() -> impl Strategy<Value = Key> {
    text().prop_map(|text| Key::new(&text).expect("a valid key"))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn byte_bounds_select_exactly_the_keys_in_the_range(
        start in prop::option::of(key()), end in prop::option::of(key()), prefix in prop::option::of(text()), key in key(),
    ) {
        let Ok(range) = KeyRange::new(start.clone(), end.clone(), prefix.as_deref()) else {
            prop_assert!(start > end, "a range is rejected only if start is greater than end");
            return Ok(());
        };
        let within = start.is_none_or(|start| key >= start)
            && end.is_none_or(|end| key <= end)
            && prefix.is_none_or(|prefix| key.as_str().starts_with(&prefix));
        prop_assert_eq!(range.contains(&key), within);
        let bounded = key.as_bytes() >= range.lower() && range.upper().is_none_or(|upper| key.as_bytes() < &upper[..]);
        prop_assert_eq!(bounded, within, "the bounds of {:?}", range);
    }
}
