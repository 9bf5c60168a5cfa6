//! Object storage for tests: an S3 server, and a proxy before it that counts requests and makes them fail.

mod moto;
mod proxy;
mod request;
mod response;

pub use moto::Moto;
pub use proxy::{ProxyAction, StorageProxy};
pub use request::Request;
pub use response::MockResponse;
