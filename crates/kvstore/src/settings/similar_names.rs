//! Finds the setting that an unknown variable was meant to be.
//!
//! Two names resemble each other if they are equal except for a typing error, the order of their
//! words, and [generic words](GENERIC_WORDS). Any other word makes a different name, because an
//! application's own variable, such as `KVSTORE_BILLING_TOKEN`, must not stop a server.

use clap::{Arg, Command};
use strsim::osa_distance;

pub(super) const PREFIX: &str = "KVSTORE_";

/// Words that describe the kind or the unit of a value, and that people add or omit.
const GENERIC_WORDS: &str = "addr address admin api auth backend bytes gb gib hours http kb kib \
    level limit master max mb mib ms number path root seconds secs server size type uri url";

/// Other words for those that the settings use.
const SYNONYMS: &[(&str, &str)] = &[
    ("bind", "listen"),
    ("certificate", "cert"),
    ("db", "database"),
    ("dir", "path"),
    ("directory", "path"),
    ("file", "path"),
    ("folder", "path"),
    ("interval", "every"),
    ("ssl", "tls"),
];

/// Natural guesses that have too few words in common with their setting.
const GUESSES: &[(&str, &str)] = &[
    ("api_key", "token"),
    ("cert", "tls_cert"),
    ("cert_file", "tls_cert"),
    ("cluster_nodes", "replica_nodes"),
    ("cors", "cors_origins"),
    ("key_file", "tls_key"),
    ("no_auth", "insecure_no_auth"),
    ("nodes", "replica_nodes"),
    ("password", "token"),
    ("peers", "replica_nodes"),
    ("postgres_url", "database_url"),
    ("redis_port", "redis_listen"),
    ("replicas", "replica_nodes"),
    ("tls_ca", "ca_file"),
    ("tls_ca_file", "ca_file"),
];

/// In a shorter name, a different letter often makes a different word, as in `MODE` and `NODE`.
const LETTERS_FOR_ONE_ERROR_MIN: usize = 5;
const LETTERS_FOR_TWO_ERRORS_MIN: usize = 12;

/// Returns the setting that `variable` resembles most, if it resembles any.
pub(super) fn resembled_setting<'a>(variable: &str, settings: &'a Command) -> Option<&'a Arg> {
    let name = variable.get(PREFIX.len()..)?.to_ascii_lowercase();
    let mut documented = settings.get_arguments().filter(|setting| !setting.is_hide_set());

    if let Some((_, id)) = GUESSES.iter().find(|(guess, _)| *guess == name) {
        return documented.find(|setting| setting.get_id() == id);
    }

    let given = Spellings::of(&name);
    let similar = documented.filter_map(|setting| {
        let distance = given.distance_to(&Spellings::of(setting.get_id().as_str()))?;
        Some((distance, setting))
    });
    similar.min_by_key(|(distance, _)| *distance).map(|(_, setting)| setting)
}

/// The forms in which two names are compared. None of them has separators.
struct Spellings {
    literal: String,
    /// All words, after replacing the synonyms.
    standard: String,
    /// The words of `standard` that are not generic, in alphabetical order.
    essential: String,
}

impl Spellings {
    fn of(name: &str) -> Self {
        let words: Vec<_> = name.split(['_', '-', '.', ' ']).collect();
        let standard: Vec<_> = words.iter().copied().map(standard_word).collect();

        let mut essential = standard.clone();
        essential.retain(|word| !GENERIC_WORDS.split(' ').any(|generic| generic == *word));
        essential.sort_unstable();

        Self { literal: words.concat(), standard: standard.concat(), essential: essential.concat() }
    }

    /// Returns how much the names differ, or `None` if they do not resemble each other.
    fn distance_to(&self, setting: &Self) -> Option<usize> {
        let is_similar = is_typed_like(&self.literal, &setting.literal)
            || is_typed_like(&self.standard, &setting.standard)
            || is_typed_like(&self.essential, &setting.essential);
        is_similar.then(|| osa_distance(&self.standard, &setting.standard))
    }
}

fn standard_word(word: &str) -> &str {
    SYNONYMS.iter().find(|(synonym, _)| *synonym == word).map_or(word, |&(_, standard)| standard)
}

/// Returns whether `given` is `correct`, apart from a plural or typing errors.
fn is_typed_like(given: &str, correct: &str) -> bool {
    let errors_max = match correct.len() {
        LETTERS_FOR_TWO_ERRORS_MIN.. => 2,
        LETTERS_FOR_ONE_ERROR_MIN.. => 1,
        _ => 0,
    };
    let is_plural = matches!(given.strip_prefix(correct), Some("s" | "es"));
    is_plural || osa_distance(given, correct) <= errors_max
}

#[cfg(test)]
mod tests {
    use clap::Args;

    use super::*;
    use crate::settings::ServerSettings;

    fn resembled(name: &str) -> Option<String> {
        let settings = ServerSettings::augment_args(Command::new("settings"));
        resembled_setting(&format!("{PREFIX}{name}"), &settings).map(|arg| arg.get_id().to_string())
    }

    #[test]
    fn each_setting_is_found_by_its_name_with_or_without_underscores() {
        let settings = ServerSettings::augment_args(Command::new("settings"));
        for setting in settings.get_arguments().filter(|setting| !setting.is_hide_set()) {
            let id = setting.get_id().as_str();
            for name in [id.to_uppercase(), id.replace('_', ""), id.replace('_', "-")] {
                assert_eq!(resembled(&name).as_deref(), Some(id), "{name}");
            }
        }
    }

    #[test]
    fn each_guess_names_a_setting() {
        for (guess, id) in GUESSES {
            assert_eq!(resembled(guess).as_deref(), Some(*id));
        }
    }
}
