//! The setting `notify-keyspace-events`.

use std::fmt;

/// The flags in the order in which Redis prints them. `A` stands for those in `ALL_CLASSES`.
const FLAGS: &str = "g$lshzxetdnKEm";
const ALL_CLASSES: &str = "g$lshzxetd";

/// One bit for each ASCII character that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EventFlags(u128);

impl Default for EventFlags {
    /// Enables everything, because clients configure the server only once, and would otherwise stop
    /// receiving events after a restart or on another node.
    fn default() -> Self {
        Self(bits(ALL_CLASSES) | bits("KE"))
    }
}

impl EventFlags {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        text.iter().try_fold(Self(0), |Self(set), flag| match flag {
            b'A' => Some(Self(set | bits(ALL_CLASSES))),
            _ => FLAGS.as_bytes().contains(flag).then(|| Self(set | 1 << flag)),
        })
    }

    pub(crate) fn has_any(self, flags: &str) -> bool {
        self.0 & bits(flags) != 0
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set: String =
            FLAGS.chars().filter(|flag| self.0 & 1 << u32::from(*flag) != 0).collect();
        f.write_str(&set.replace(ALL_CLASSES, "A"))
    }
}

fn bits(flags: &str) -> u128 {
    flags.bytes().fold(0, |set, flag| set | 1 << flag)
}
