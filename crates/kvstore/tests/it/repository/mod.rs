//! Rules for the source tree that the compiler does not check.

mod rings;
mod tidy;
