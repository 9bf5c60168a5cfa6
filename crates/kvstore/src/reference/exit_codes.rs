//! Reads the exit codes and their doc comments from the source of the `Exit` enum.

use super::{parse_sources, string_literal};
use crate::exit::Exit;

/// Reads the number and doc comment of each exit code from the source of the enum.
pub(super) fn exit_codes() -> Vec<[String; 2]> {
    let name = std::any::type_name::<Exit>().rsplit("::").next().unwrap();

    let mut rows = Vec::new();
    for file in parse_sources(&[&format!("enum {name} ")]) {
        for item in file.items {
            if let syn::Item::Enum(item) = item
                && item.ident == name
            {
                rows.extend(item.variants.into_iter().filter_map(exit_code_row));
            }
        }
    }

    assert!(!rows.is_empty(), "the enum {name} was not found");
    rows
}

/// Returns the discriminant and the doc comment of a variant.
fn exit_code_row(variant: syn::Variant) -> Option<[String; 2]> {
    let (_equals_sign, discriminant) = variant.discriminant?;
    let syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(code), .. }) = discriminant else {
        return None;
    };

    // Each line of a doc comment is an attribute of the form `#[doc = "..."]`.
    let doc_lines = variant
        .attrs
        .iter()
        .filter_map(|attribute| string_literal(&attribute.meta.require_name_value().ok()?.value));
    Some([code.to_string(), doc_lines.collect()])
}
