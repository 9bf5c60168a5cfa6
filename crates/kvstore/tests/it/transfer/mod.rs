//! `kvstore import` and `kvstore export`.

mod export;
mod import;
mod import_faults;
pub(crate) mod import_foreign;
mod import_formats;
mod import_forms;
mod import_losses;
mod interrupted;
mod resumed;
mod spreadsheet;
mod tables;
