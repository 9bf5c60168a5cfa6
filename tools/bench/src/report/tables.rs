//! Formats the report as Markdown tables. Missing values are empty cells.

use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};

use super::{
    finding::Finding,
    measurement::{LatencyMeasurement, Measurement},
};
use crate::usage::ResourceUsage;

pub(super) fn measurements(
    all: &[Measurement],
    kvstore_ratio: impl Fn(&Measurement) -> Option<f64>,
) -> Table {
    let names = [
        "Load",
        "Conns",
        "Server",
        "Per second",
        "Unit",
        "kvstore ratio",
        "p50 ms",
        "p99 ms",
        "CPU us/req",
    ];
    let mut table = table(&[&names[..], &USAGE_COLUMNS].concat());
    let mut load = None;
    for found in all {
        let same = load.replace((&found.load, found.connections))
            == Some((&found.load, found.connections));
        let ratio_text = kvstore_ratio(found)
            .filter(|_| found.peer != "kvstore")
            .map(|ratio| format!("{ratio:.2}"));
        let mut row = vec![
            if same { String::new() } else { found.load.clone() },
            found.connections.to_string(),
            found.peer.to_owned(),
            thousands(found.median),
            found.unit.to_owned(),
            ratio_text.unwrap_or_default(),
            millis(found.p50_us),
            millis(found.p99_us),
            found.server_us.map_or(String::new(), |us| format!("{us:.1}")),
        ];
        row.extend(usage(found.usage));
        table.add_row(row);
    }
    aligned(table, &[0, 2, 4])
}

pub(super) fn latencies(all: &[LatencyMeasurement]) -> Table {
    let names =
        ["Load", "% of peak", "Server", "Per second", "p50 ms", "p90 ms", "p99 ms", "p99.9 ms"];
    let mut table = table(&[&names[..], &USAGE_COLUMNS].concat());
    let mut load = None;
    for found in all {
        let same = load.replace((&found.load, found.percent_of_peak))
            == Some((&found.load, found.percent_of_peak));
        let sample = &found.sample;
        let mut row = vec![
            if same { String::new() } else { found.load.clone() },
            format!("{} %", found.percent_of_peak),
            found.peer.to_owned(),
            thousands(found.per_second),
            millis(sample.p50_us),
            sample.p90_us.map_or(String::new(), millis),
            millis(sample.p99_us),
            sample.p999_us.map_or(String::new(), millis),
        ];
        let mut cost = usage(sample.usage);
        if let (Some(usage), [_, generator, ..]) =
            (sample.usage.filter(|usage| is_saturated(*usage)), &mut cost)
        {
            *generator = format!("{:.2} *", usage.generator_cores);
        }
        row.extend(cost);
        table.add_row(row);
    }
    aligned(table, &[0, 2])
}

pub(super) fn findings(all: &[Finding]) -> Table {
    let mut table = table(&["Figure", "Measured", "Details"]);
    for Finding { subject, figure, detail } in all {
        table.add_row([subject.what, format!("{figure:.3} {}", subject.unit).trim_end(), detail]);
    }
    table
}

/// The columns for the CPU usage of the server and the load generator, and for the server's
/// resident and anonymous memory.
const USAGE_COLUMNS: [&str; 4] = ["Cores", "Generator cores", "RSS MB", "Anon. MB"];

/// The load generator has one thread, so it is saturated at this CPU usage and may itself be the
/// cause of high latencies.
const GENERATOR_CORES_SATURATED: f64 = 0.95;
/// The footnote for a saturated load generator.
pub(super) const SATURATION_NOTE: &str = "* the single-threaded load generator was saturated, \
    which may have increased these latencies";

/// Returns whether the table needs the footnote.
pub(super) fn is_any_saturated(all: &[LatencyMeasurement]) -> bool {
    all.iter().any(|found| found.sample.usage.is_some_and(is_saturated))
}

fn is_saturated(usage: ResourceUsage) -> bool {
    usage.generator_cores >= GENERATOR_CORES_SATURATED
}

fn usage(usage: Option<ResourceUsage>) -> [String; 4] {
    let Some(usage) = usage else { return [const { String::new() }; 4] };
    let mb = |bytes: u64| format!("{:.0}", bytes as f64 / 1e6);
    [
        format!("{:.2}", usage.server_cores),
        format!("{:.2}", usage.generator_cores),
        mb(usage.resident),
        mb(usage.anonymous),
    ]
}

/// Formats microseconds as milliseconds with three significant digits.
fn millis(us: f64) -> String {
    match us / 1e3 {
        ms if ms < 1.0 => format!("{ms:.3}"),
        ms if ms < 10.0 => format!("{ms:.2}"),
        ms => format!("{ms:.1}"),
    }
}

pub(super) fn thousands(figure: f64) -> String {
    let digits = format!("{figure:.0}");
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

fn table<T: AsRef<str>>(header: &[T]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(header.iter().map(AsRef::as_ref));
    table
}

/// Left-aligns the columns in `text_columns` and right-aligns all others.
fn aligned(mut table: Table, text_columns: &[usize]) -> Table {
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_cell_alignment(if text_columns.contains(&index) {
            CellAlignment::Left
        } else {
            CellAlignment::Right
        });
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_compactly() {
        assert_eq!(
            [0.0, 12.0, 999.6, 1_000.0, 1_234_567.8].map(thousands),
            ["0", "12", "1,000", "1,000", "1,234,568"]
        );
        assert_eq!([85.0, 1_234.0, 12_345.0].map(millis), ["0.085", "1.23", "12.3"]);
    }
}
