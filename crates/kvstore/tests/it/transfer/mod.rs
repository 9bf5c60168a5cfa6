//! `kvstore import` and `kvstore export`.

mod collections;
mod csv_files;
mod database_exports;
mod django;
mod export;
mod export_changes;
mod field_ttl_exports;
mod function_libraries;
mod import;
mod import_ambiguity;
mod import_encodings;
mod import_errors;
mod import_field_ttls;
pub(crate) mod import_foreign;
mod import_formats;
mod import_large_lines;
mod import_losses;
mod import_metadata;
mod import_resume;
mod interrupted;
mod redis_exact_imports;
mod redis_fork_dumps;
mod redis_import_reports;
mod redis_migration;
mod redis_password;
mod shared_requests;
mod spreadsheet;
