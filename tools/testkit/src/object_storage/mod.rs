//! Object storage for tests: an S3 server, and a proxy in front of it that records requests and
//! injects failures.

mod moto;
mod proxy;
mod request;
mod response;

pub use moto::Moto;
pub use proxy::{ProxyAction, StorageProxy};
pub use request::StorageRequest;
pub use response::MockResponse;
