//! Tests client-side caching (`CLIENT TRACKING`).

mod access;
mod caching_client;
mod causes;
mod clock_corrections;
mod failures;
mod limits;
mod modes;
mod ordering;
