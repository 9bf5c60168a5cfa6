//! Prints the result of `kvstore usage` as tables.

use std::io::{self, Write};

use indicatif::{HumanBytes, HumanCount};
use kvstore_client::{KeyUsage, UsagePage, UsageTotals};
use kvstore_text::escape;

use crate::terminal::{escapes::show_binary, output, streams};

pub(super) fn print_folders(sum: &UsagePage) -> io::Result<()> {
    let mut folders: Vec<(&str, UsageTotals)> =
        sum.folders.iter().map(|folder| (folder.prefix.as_str(), folder.totals)).collect();
    let other = totals_outside_folders(sum);
    if other.keys > 0 && !folders.is_empty() {
        folders.push(("(other keys)", other));
    }
    folders.push(("(total)", sum.totals));

    // The minimum prevents a division by zero.
    let total_bytes = sum.totals.bytes.max(1) as f64;
    let rows = folders.into_iter().map(|(name, totals)| {
        [
            show_binary(escape(name.as_bytes())),
            HumanBytes(totals.bytes).to_string(),
            format!("{:.1}%", 100.0 * totals.bytes as f64 / total_bytes),
            HumanCount(totals.keys).to_string(),
            HumanCount(totals.keys_without_ttl).to_string(),
        ]
    });
    output::print_rows(["FOLDER", "SIZE", "SHARE", "KEYS", "WITHOUT TTL"], rows)
}

/// Returns the totals of the keys that are in none of the listed folders.
fn totals_outside_folders(sum: &UsagePage) -> UsageTotals {
    let mut totals = sum.totals;
    for folder in &sum.folders {
        totals.keys -= folder.totals.keys;
        totals.bytes -= folder.totals.bytes;
        totals.keys_without_ttl -= folder.totals.keys_without_ttl;
    }
    totals
}

pub(super) fn print_rankings(sum: &UsagePage) -> io::Result<()> {
    for (title, keys) in [
        ("LARGEST KEYS", &sum.largest),
        ("LONGEST COLLECTIONS", &sum.longest),
        ("RECENTLY CHANGED QUEUES", &sum.active),
    ] {
        if !keys.is_empty() {
            writeln!(streams::stdout())?;
            output::print_rows([title, "TYPE", "SIZE", "ELEMENTS"], keys.iter().map(key_row))?;
        }
    }
    Ok(())
}

fn key_row(key: &KeyUsage) -> [String; 4] {
    let length = key.length.map(|length| HumanCount(length).to_string()).unwrap_or_default();
    let length = match key.pending {
        Some(pending @ 1..) => format!("{length} ({} pending)", HumanCount(pending)),
        _ => length,
    };

    [
        show_binary(escape(key.key.as_bytes())),
        key.type_name.clone(),
        HumanBytes(key.bytes).to_string(),
        length,
    ]
}
