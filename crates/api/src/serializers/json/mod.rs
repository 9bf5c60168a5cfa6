//! Helpers for strict JSON parsing. Syntax errors are reported with a line and column, and
//! structural errors with a JSON pointer. In all serializers, a parameter named `at` is the JSON
//! pointer to the part of the body that is being parsed.
//!
//! A body is normally parsed once, into a typed struct. Only if that fails is it parsed again,
//! field by field, to collect all errors.

mod array;
mod field;
mod object;
mod syntax;

pub(crate) use kvstore_types::JsonString;

pub(crate) use self::{array::*, field::*, object::*, syntax::*};
