//! Mutants are servers with one deliberate bug, used to verify that the fault tests detect bugs.
//! They exist only in builds with the `mutants` feature.

#[cfg(feature = "mutants")]
static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Enables the named mutant for this process.
#[cfg(feature = "mutants")]
pub fn mutate(name: String) {
    // Only the first call has an effect.
    let _ = NAME.set(name);
}

#[cfg(feature = "mutants")]
pub fn is_enabled(name: &str) -> bool {
    NAME.get().is_some_and(|own| own == name)
}

#[cfg(not(feature = "mutants"))]
#[inline]
pub const fn is_enabled(_: &str) -> bool {
    false
}
