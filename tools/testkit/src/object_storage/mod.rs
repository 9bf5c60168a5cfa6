//! Object storage for tests: an S3 server, and a proxy before it that counts requests and makes them fail.

mod answer;
mod moto;
mod proxy;
mod request;

pub use answer::Answer;
pub use moto::Moto;
pub use proxy::{StorageProxy, Treatment};
pub use request::Request;
