//! The request handlers. Each handler parses the request, makes one service call, and serializes
//! the response. Its OpenAPI description and examples are defined next to it.

mod access;
mod append_elements;
mod archive;
mod backup;
mod batch;
mod calls;
mod changes;
mod compaction;
mod delete_range;
mod delete_value;
mod elements;
mod export;
mod health;
mod index;
mod json_documents;
mod links;
mod members;
mod metrics;
mod pages;
mod patch_value;
mod probes;
mod put_value;
mod range_parameters;
mod read_many;
mod read_range;
mod read_value;
mod redis;
mod restore;
mod schema;
mod slow_log;
mod tokens;
mod usage;
mod write_response;

use axum_core::extract::Request;

pub(crate) use self::{
    access::*,
    append_elements::*,
    archive::*,
    backup::*,
    batch::*,
    calls::*,
    changes::*,
    compaction::*,
    delete_range::*,
    delete_value::*,
    elements::*,
    export::*,
    health::*,
    index::*,
    links::*,
    members::*,
    metrics::*,
    pages::*,
    patch_value::*,
    probes::*,
    put_value::*,
    read_many::*,
    read_range::*,
    read_value::*,
    redis::*,
    restore::*,
    schema::*,
    slow_log::*,
    tokens::*,
    usage::*,
    write_response::{put_response, with_key_header},
};
use crate::{
    operation::{Operation, with_operations},
    problem::{ApiProblem, ProblemKind},
    response::Response,
    state::RequestContext,
};

// `with_operations!` calls this macro with the table in `operation.rs`, one row for each operation.
macro_rules! define {
    ($($operation:ident $view:ident $class:ident $routes:tt $problems:tt)+) => {
        /// Calls the handler for `operation`.
        pub(crate) async fn call(api: &RequestContext<'_>, operation: Operation, request: Request) -> Result<Response, ApiProblem> {
            match operation {
                $(Operation::$operation => $view(api, request).await,)+
                Operation::Unknown => Err(ApiProblem::new(ProblemKind::UnknownPath, "This path does not exist.")),
            }
        }
    };
}
with_operations!(define);
