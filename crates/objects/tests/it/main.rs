//! Places as their users see them: through `open` and the trait.
#![allow(clippy::unwrap_used, reason = "helpers of tests fail loudly")]

mod contract;
mod credentials;
mod directory;
mod error_responses;
mod s3;
mod tls;
