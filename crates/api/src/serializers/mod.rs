//! Converts entries, patches, batch items and restore items to and from JSON. This module also
//! defines the schemas, parameters and examples of the OpenAPI document.

pub(crate) mod append_body;
pub(crate) mod batch_items;
pub(crate) mod call_results;
pub(crate) mod calls_body;
pub(crate) mod elements_page;
pub(crate) mod entry;
mod entry_metadata;
pub(crate) mod examples;
pub(crate) mod grants;
pub(crate) mod json;
pub(crate) mod parameters;
pub(crate) mod patch_body;
pub(crate) mod preview;
pub(crate) mod put_body;
pub(crate) mod redis_body;
pub(crate) mod redis_name;
pub(crate) mod restore_items;
pub(crate) mod schemas;
pub(crate) mod ttl_input;
mod value_input;
