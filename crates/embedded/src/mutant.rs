//! Mutants: servers with one deliberate fault, by which a test of clusters is tested itself. Only a build with the feature `mutants` has them.

#[cfg(feature = "mutants")]
static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Makes this process the mutant of this name.
#[cfg(feature = "mutants")]
pub fn mutate(name: String) {
    // It is done once.
    let _ = NAME.set(name);
}

#[cfg(feature = "mutants")]
pub fn is(name: &str) -> bool {
    NAME.get().is_some_and(|own| own == name)
}

#[cfg(not(feature = "mutants"))]
#[inline]
pub const fn is(_: &str) -> bool {
    false
}
