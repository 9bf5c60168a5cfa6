//! Finds the first readable key after a *gap*, which is a range of keys that cannot be listed.
//!
//! The keys in the gap are unknown, so the search guesses start keys for a listing. Each guess is a
//! *stem* followed by one character. For a gap from `user:17` to `user:23`, it takes two steps:
//!
//! 1. It shortens the stem to `user:`, where `user:2` fails and `user:3` succeeds.
//! 2. That may have jumped over readable keys, so it extends the stem to `user:2` and finds
//!    `user:24`.

use kvstore_client::{ClientError, PageQuery};
use kvstore_types::Key;

use super::{
    character_search::CharacterSearch,
    reader::{ProbeReader, ReadOutcome, classify},
};

/// No key contains this character, so every character to try is above it.
const BELOW_ALL_CHARACTERS: char = '\0';

pub(super) struct KeySearch<'a> {
    pub(super) reader: &'a ProbeReader,
    /// A range that starts with a gap.
    pub(super) query: &'a PageQuery,
}

/// The lowest guess for one stem from which a listing succeeds.
struct ReadableGuess {
    /// The first key of that listing, or `None` if the range has no more keys.
    first_key: Option<Key>,
    /// The highest character that was tried after the stem and failed, if any did.
    failed_character: Option<char>,
}

impl KeySearch<'_> {
    /// Returns `None` if the range has no readable key after the gap.
    pub(super) async fn first_key_after_gap(&self) -> Result<Option<Key>, ClientError> {
        let mut stem = range_position(self.query).to_owned();

        // Step 1: shorten the stem until a guess succeeds.
        let mut above = BELOW_ALL_CHARACTERS;
        let mut best = loop {
            if let Some(guess) = self.lowest_readable_guess(&stem, above).await? {
                break guess;
            }
            let Some(last_character) = stem.pop() else { return Ok(None) };
            above = last_character;
        };

        // Step 2: look for readable keys that start with the last failed guess.
        while let Some(failed_character) = best.failed_character {
            stem.push(failed_character);
            match self.lowest_readable_guess(&stem, BELOW_ALL_CHARACTERS).await? {
                Some(closer_guess) => best = closer_guess,
                None => break,
            }
        }

        Ok(best.first_key)
    }

    /// Tries `stem` with characters that are higher than `above`. Returns `None` if all fail.
    async fn lowest_readable_guess(
        &self,
        stem: &str,
        above: char,
    ) -> Result<Option<ReadableGuess>, ClientError> {
        let mut characters = CharacterSearch::above(above);
        let mut first_key = None;
        let mut failed_character = None;

        while let Some(character) = characters.next_candidate() {
            // A stem of the maximum key length cannot be extended.
            let Ok(start) = Key::new(&format!("{stem}{character}")) else { break };

            match self.first_key_from(start).await? {
                ReadOutcome::Readable(key) => {
                    characters.record_readable(character);
                    first_key = key;
                }
                ReadOutcome::Unreadable => {
                    characters.record_unreadable(character);
                    failed_character = Some(character);
                }
            }
        }

        if !characters.has_found_readable() {
            return Ok(None);
        }
        Ok(Some(ReadableGuess { first_key, failed_character }))
    }

    /// Tries to list the first key of the range from another start.
    async fn first_key_from(&self, start: Key) -> Result<ReadOutcome<Option<Key>>, ClientError> {
        if self.query.end.as_ref().is_some_and(|end| start > *end) {
            return Ok(ReadOutcome::Readable(None));
        }

        let probe = PageQuery { start: Some(start), after: None, ..self.query.clone() };
        classify(self.reader.first_key(&probe).await)
    }
}

/// Returns the greatest lower bound of `query`, which is empty if it has none.
fn range_position(query: &PageQuery) -> &str {
    let after = query.after.as_ref().map_or("", Key::as_str);
    let start = query.start.as_ref().map_or("", Key::as_str);
    let prefix = query.prefix.as_deref().unwrap_or("");
    after.max(start).max(prefix)
}
