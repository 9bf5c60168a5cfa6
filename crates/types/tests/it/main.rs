//! Tests for the public API of the data model. They check the storage formats against fixtures and
//! random input, and check key ranges against their definition.

mod formats;
mod ranges;
