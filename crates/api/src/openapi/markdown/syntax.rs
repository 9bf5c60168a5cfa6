//! Writes Markdown links, tables and paragraphs.

pub(super) fn label(name: &str, is_required: bool) -> String {
    if is_required { format!("`{name}` (required)") } else { format!("`{name}`") }
}

pub(super) fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-").replace(['(', ')', ',', '\''], "");
    format!("[{heading}](#{anchor})")
}

/// Returns a table, or an empty string if there are no rows.
pub(super) fn table<const N: usize>(
    titles: &[&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = join(rows.into_iter().map(table_row), "\n");
    if rows.is_empty() {
        return rows;
    }

    format!("| {} |\n|{}\n{rows}", titles.join(" | "), "---|".repeat(N))
}

fn table_row<const N: usize>(cells: [String; N]) -> String {
    let escaped = cells.map(|cell| cell.replace('\n', " ").replace('|', "\\|"));
    format!("| {} |", escaped.join(" | "))
}

pub(super) fn paragraphs(parts: impl IntoIterator<Item = String>) -> String {
    join(parts.into_iter().filter(|part| !part.is_empty()), "\n\n")
}

pub(super) fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(parts).join(separator)
}
