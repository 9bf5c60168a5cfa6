//! Chooses the characters that the key search tries, to find the lowest readable one.
//!
//! Near characters come first, so that the search does not jump into the next gap. The step doubles
//! until a character is readable, and the search then bisects. For example, after `a` it tries `b`,
//! `d` and `h`. If `h` is the first readable one, `f` is next.

/// The longest step of the search for a readable character. If that step fails too, the search
/// continues at the highest character.
const CHARACTER_STEP_MAX: u32 = 64;

pub(super) struct CharacterSearch {
    highest_unreadable: char,
    lowest_readable: Option<char>,
    step: u32,
}

impl CharacterSearch {
    pub(super) const fn above(character: char) -> Self {
        Self { highest_unreadable: character, lowest_readable: None, step: 1 }
    }

    /// Returns the next character to try, or `None` if no candidate is left.
    pub(super) fn next_candidate(&self) -> Option<char> {
        let low = u32::from(self.highest_unreadable);
        let max = u32::from(char::MAX);
        let code_point = match self.lowest_readable {
            Some(readable) => low.midpoint(u32::from(readable)),
            None if self.step > CHARACTER_STEP_MAX => max,
            None => (low + self.step).min(max),
        };

        // This skips the surrogate code points, which are not characters.
        let candidate = (code_point..).find_map(char::from_u32)?;
        let was_tried =
            candidate == self.highest_unreadable || Some(candidate) == self.lowest_readable;
        if was_tried { None } else { Some(candidate) }
    }

    pub(super) const fn record_readable(&mut self, character: char) {
        self.lowest_readable = Some(character);
    }

    pub(super) const fn record_unreadable(&mut self, character: char) {
        self.highest_unreadable = character;
        self.step = self.step.saturating_mul(2);
    }

    pub(super) const fn has_found_readable(&self) -> bool {
        self.lowest_readable.is_some()
    }
}
