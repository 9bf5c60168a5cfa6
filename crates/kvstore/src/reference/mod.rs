//! Tests that generate the command, setting and metric pages in `docs/reference`. Each test fails
//! if its page is out of date, and `make reference` rewrites the pages. The API crate generates
//! `errors.md`, because its problem types are private.
#![cfg(test)]

mod argument_help;
mod cli;
mod exit_codes;
mod metric_sources;
mod metrics;

use std::{
    fs,
    path::{Path, PathBuf},
};

const HEADER: &str = "<!-- Generated from the source code. Do not edit this page. Run `make \
    reference` to update it. -->";

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Asserts that the page has this content, after rewriting the page if `UPDATE_REFERENCE` is set.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn assert_page(name: &str, content: &str) {
    let path = repository_root().join("docs/reference").join(name);
    let page = format!("{HEADER}\n\n{}\n", content.trim_end());
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        fs::write(&path, &page).unwrap();
    }

    assert!(
        fs::read_to_string(&path).unwrap() == page,
        "docs/reference/{name} is out of date. Run `make reference`."
    );
}

/// Renders a Markdown table followed by a blank line, or nothing if there are no rows.
fn table<const N: usize>(
    columns: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: String =
        rows.into_iter().map(|row| format!("| {} |\n", row.map(table_cell).join(" | "))).collect();
    if rows.is_empty() {
        rows
    } else {
        format!("| {} |\n|{}\n{rows}\n", columns.join(" | "), "---|".repeat(N))
    }
}

fn table_cell(text: String) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// Formats the items as comma-separated inline code.
fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    items.into_iter().map(|item| format!("`{item}`")).collect::<Vec<_>>().join(", ")
}

/// Parses the files in `crates/*/src` that contain any of these strings.
fn parse_sources(needles: &[&str]) -> Vec<syn::File> {
    source_files()
        .into_iter()
        .map(|path| fs::read_to_string(path).unwrap())
        .filter(|source| needles.iter().any(|needle| source.contains(needle)))
        .map(|source| syn::parse_file(&source).unwrap())
        .collect()
}

/// Returns the paths of all Rust files in `crates/*/src`.
fn source_files() -> Vec<PathBuf> {
    let mut pending: Vec<_> =
        children(&repository_root().join("crates")).map(|path| path.join("src")).collect();

    let mut files = Vec::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(children(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

fn string_literal(expression: &syn::Expr) -> Option<String> {
    match expression {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(literal), .. }) => Some(literal.value()),
        _ => None,
    }
}
