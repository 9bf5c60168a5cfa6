//! Finds the listeners whose prefixes match a name, without visiting the other listeners.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Pairs of a prefix and a listener. Prefixes may start with each other. The default value of
/// `Listener` must be its smallest one.
#[derive(Default)]
pub(crate) struct PrefixIndex<Listener>(BTreeSet<(Bytes, Listener)>);

impl<Listener: Ord + Default> PrefixIndex<Listener> {
    pub(crate) fn insert(&mut self, prefix: Bytes, listener: Listener) {
        self.0.insert((prefix, listener));
    }

    pub(crate) fn remove(&mut self, prefix: Bytes, listener: Listener) {
        self.0.remove(&(prefix, listener));
    }

    pub(crate) fn listeners_of(&self, prefix: &Bytes) -> impl Iterator<Item = &Listener> {
        let following = self.0.range((prefix.clone(), Listener::default())..);
        following.take_while(move |(other, _)| other == prefix).map(|(_, listener)| listener)
    }

    /// Returns the prefixes with which a name starts, from the longest to the shortest.
    pub(crate) fn prefixes_of(&self, name: &[u8]) -> impl Iterator<Item = &Bytes> {
        self.candidates(name).filter(move |prefix| name.starts_with(prefix))
    }

    /// Searches the tree once for each item. A prefix of a name sorts no later than that name, so
    /// the search takes the last such entry. Any earlier entry that matches is a prefix of that
    /// entry too, so the next search uses only the bytes that the entry shares with the name.
    fn candidates(&self, name: &[u8]) -> impl Iterator<Item = &Bytes> {
        let mut remaining = Some(name);

        std::iter::from_fn(move || {
            let start = remaining?;
            let after_start = (Bytes::from([start, b"\0"].concat()), Listener::default());
            let (candidate, _) = self.0.range(..after_start).next_back()?;

            let shared = candidate.iter().zip(start).take_while(|(a, b)| a == b).count();
            let is_match = shared == candidate.len();
            let next_length = if is_match { shared.checked_sub(1) } else { Some(shared) };

            remaining = next_length.and_then(|length| start.get(..length));
            Some(candidate)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index_of(prefixes: impl IntoIterator<Item = String>) -> PrefixIndex<usize> {
        let mut index = PrefixIndex::default();
        for (listener, prefix) in prefixes.into_iter().enumerate() {
            index.insert(prefix.into(), listener);
        }
        index
    }

    #[test]
    fn every_set_of_short_prefixes_finds_the_same_matches_as_a_scan() {
        let words = ["", "a", "aa", "aab", "ab", "aba", "abb", "b", "ba", "bab", "bb"];

        for subset in 0..1_usize << words.len() {
            let chosen = words.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
            let prefixes: Vec<&str> = chosen.map(|(_, word)| *word).collect();
            let index = index_of(prefixes.iter().map(ToString::to_string));

            for name in words.into_iter().chain(["aaa", "abab", "abc", "baa", "c"]) {
                let found = Vec::from_iter(index.prefixes_of(name.as_bytes()).cloned());
                let expected = prefixes.iter().rev().filter(|prefix| name.starts_with(**prefix));
                assert_eq!(found, Vec::from_iter(expected.copied()), "{name} in {prefixes:?}");
            }
        }
    }

    #[test]
    fn unrelated_prefixes_add_no_searches() {
        let layouts: [fn(usize) -> String; 4] = [
            |_| "config:".into(),
            |number| format!("config:{number}:"),
            |number| format!("user:{number}:"),
            |number| "c".repeat(number + 1),
        ];

        for layout in layouts {
            let index = index_of((0..1_000).map(layout));
            for name in ["a", "key:1", "user:x", "zone:1"] {
                let searches = index.candidates(name.as_bytes()).count();
                assert!(searches <= 1, "{searches} searches for {name} with {}", layout(1));
            }
        }
    }

    #[test]
    fn prefix_is_removed_with_its_last_listener() {
        let mut index = index_of(["a", "a", "ab"].map(String::from));

        index.remove("a".into(), 0);
        assert_eq!(Vec::from_iter(index.listeners_of(&"a".into())), [&1]);

        index.remove("a".into(), 1);
        assert_eq!(Vec::from_iter(index.prefixes_of(b"ab")), ["ab"]);
    }
}
