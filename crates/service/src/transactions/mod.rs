//! The ways in which an operation runs a closure on a view: as a transaction of the
//! [scheduler](crate::scheduler), or as a [read](reads) that takes no locks. [`watches`] adds what
//! `WATCH` needs for missing keys.

#[cfg(test)]
mod busy_key_tests;
#[cfg(test)]
mod fence_tests;
mod reads;
#[cfg(test)]
mod shared_page_tests;
#[cfg(test)]
mod test_store;
#[cfg(test)]
mod tests;
mod transact;
mod watches;

pub use self::{
    reads::{InlineRead, ReadObstacle},
    watches::MissingKeyWatch,
};
