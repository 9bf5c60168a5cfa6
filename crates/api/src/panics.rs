//! Turns a panic in a handler into an error response.

use std::{any::Any, panic::AssertUnwindSafe};

use futures_util::FutureExt;

use crate::problem::ApiProblem;

/// Runs `work` and converts a panic into a problem.
pub(crate) async fn catch_panic<T>(
    work: impl Future<Output = Result<T, ApiProblem>>,
) -> Result<T, ApiProblem> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(ApiProblem::panicked(panic_message(&*panic))))
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
