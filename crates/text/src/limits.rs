//! Limits for text files.

/// The maximum size of a settings, token or PEM file. A system's CA bundle has about 200 KiB.
pub(crate) const TEXT_FILE_BYTES_MAX: u64 = 16 << 20;
