//! Accounts for memory. `plan.rs` divides `--memory-mb` among its uses, and `budget.rs` keeps
//! requests within their share. A read reserves from that budget through `value.rs` for one value, or
//! through `response.rs` for several entries.

pub(crate) mod budget;
pub(crate) mod plan;
pub(crate) mod response;
pub(crate) mod value;
