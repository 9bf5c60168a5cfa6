//! Rules for the source tree that the compiler does not check.

mod module_cycles;
mod tidy;
