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

/// Describes a data set of keys, as in "1,000,000 × 200 B".
pub(crate) fn values(count: u64, value_bytes: u64) -> String {
    format!("{} × {} B", figure(count as f64), figure(value_bytes as f64))
}

/// Describes any other data set, as in "1,000,000 members".
pub(crate) fn counted(count: u64, things: &str) -> String {
    format!("{} {things}", figure(count as f64))
}

/// Rounds a number to two significant digits. NaN stands for a figure that was not measured.
pub(crate) fn figure(number: f64) -> String {
    let scientific = format!("{number:.1e}");
    let exponent = scientific.split_once('e').and_then(|(_, digits)| digits.parse::<i32>().ok());
    let (Some(exponent), Ok(rounded)) = (exponent, scientific.parse::<f64>()) else {
        return String::new();
    };
    if let Ok(decimals @ 1..) = usize::try_from(1 - exponent) {
        return format!("{rounded:.decimals$}");
    }
    let mut text = format!("{rounded:.0}");
    for position in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_two_significant_digits() {
        let small = [f64::NAN, 0.0234, 0.604, 0.996, 5.64, 9.96];
        assert_eq!(small.map(figure), ["", "0.023", "0.60", "1.0", "5.6", "10"]);
        let large = [14.2, 994.0, 996.0, 123_456.0, 1_264_567.0];
        assert_eq!(large.map(figure), ["14", "990", "1,000", "120,000", "1,300,000"]);
    }
}
