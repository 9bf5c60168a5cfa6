//! Prints Markdown one line at a time, so that a later failure loses no result.

use std::fmt::Display;

#[expect(clippy::print_stdout, reason = "the results are this program's output")]
pub(crate) fn line(text: impl Display) {
    println!("{text}");
}

pub(crate) fn paragraph(text: impl Display) {
    line(format!("\n{text}"));
}

/// Returns a prerequisite, or reports what cannot be measured without it.
pub(crate) fn optional<T>(measurement: &str, prerequisite: anyhow::Result<T>) -> Option<T> {
    prerequisite.map_err(|why| paragraph(format!("Not measured: {measurement} ({why:#})."))).ok()
}

/// Starts a table. The names of the columns are separated by ` | `.
pub(crate) fn table(columns: &str) {
    paragraph(format!("| {columns} |\n{}|", "|---".repeat(columns.split('|').count())));
}

pub(crate) fn row(name: &str, figures: &[f64]) {
    let cells: Vec<_> = figures.iter().copied().map(figure).collect();
    line(format!("| {name} | {} |", cells.join(" | ")));
}

/// Formats a number. NaN stands for a figure that was not measured, and leaves its cell empty.
pub(crate) fn figure(number: f64) -> String {
    if !number.is_finite() {
        return String::new();
    }
    if number < 10.0 {
        return format!("{number:.2}");
    }
    let mut text = format!("{number:.0}");
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_formatted_as_in_the_manual() {
        let numbers = [f64::NAN, 0.604, 14.2, 999.0, 999.6, 123_456.0, 1_234_567.0];
        assert_eq!(numbers.map(figure), ["", "0.60", "14", "999", "1,000", "123,456", "1,234,567"]);
    }
}
