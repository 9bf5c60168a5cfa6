//! Checks that the documentation and the examples work as written.

mod application;
mod blocks;
mod debian;
pub(crate) mod prometheus;
pub(crate) mod proxied;
pub(crate) mod readme;
mod recipes;
mod reference;
mod rest_api;
mod testing_guide;
