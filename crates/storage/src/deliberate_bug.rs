//! Bugs that a test can switch on, to verify that the fault-injection tests detect them. They exist
//! only in builds with the `mutants` feature.

#[cfg(feature = "mutants")]
static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();

/// Enables the named bug for this process.
#[cfg(feature = "mutants")]
pub fn enable(name: String) {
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
