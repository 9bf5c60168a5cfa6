//! Tests the object stores through their public interface, which is `open` and the `ObjectStore`
//! trait.
#![allow(clippy::unwrap_used, reason = "test helpers should panic on failure")]

mod contract;
mod credentials;
mod directory;
mod error_responses;
mod s3;
mod tls;
