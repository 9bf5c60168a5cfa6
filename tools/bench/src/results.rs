//! Combines the rounds of all runs into the cells of a table.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use crate::report::figure;

/// A ratio is unstable if its median in one run exceeds that in another run by this factor.
const UNSTABLE_FACTOR: f64 = 1.2;

/// The values of one figure in the rounds of one run. A cell without values stays empty.
#[derive(Clone)]
pub(crate) enum Cell {
    Median(Vec<f64>),
    /// The median, and the lowest and highest value.
    Range(Vec<f64>),
    /// A range that is marked if the runs disagree.
    Ratio(Vec<f64>),
}

/// The cells of each row of a part, in each run so far. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct PartResults(Rc<RefCell<HashMap<String, Vec<Vec<Cell>>>>>);

impl PartResults {
    /// Adds one run of a row, and returns the text of its cells for all runs together.
    pub(crate) fn add(&self, row: &str, cells: Vec<Cell>) -> Vec<String> {
        let columns = 0..cells.len();
        let mut rows = self.0.borrow_mut();
        let runs = rows.entry(row.to_owned()).or_default();
        runs.push(cells);
        let runs_of = |column| Vec::from_iter(runs.iter().filter_map(|run| run.get(column)));
        columns.map(|column| summarize(&runs_of(column))).collect()
    }
}

impl Cell {
    fn values(&self) -> &[f64] {
        let (Self::Median(values) | Self::Range(values) | Self::Ratio(values)) = self;
        values
    }
}

fn summarize(runs: &[&Cell]) -> String {
    let all: Vec<_> = runs.iter().flat_map(|run| run.values()).copied().collect();
    let middle = figure(median(&all));
    if all.len() < 2 || matches!(runs, [Cell::Median(_), ..]) {
        return middle;
    }
    let [lowest, highest] = extremes(all.into_iter()).map(figure);
    let [worst, best] = extremes(runs.iter().map(|run| median(run.values())));
    let is_unstable = matches!(runs, [Cell::Ratio(_), ..]) && best > worst * UNSTABLE_FACTOR;
    format!("{middle} ({lowest}–{highest}){}", if is_unstable { ", unstable" } else { "" })
}

fn extremes(numbers: impl Iterator<Item = f64>) -> [f64; 2] {
    numbers.fold([f64::NAN; 2], |[low, high], number| [low.min(number), high.max(number)])
}

fn median(numbers: &[f64]) -> f64 {
    let mut numbers = numbers.to_vec();
    numbers.sort_by(f64::total_cmp);
    let at = |index: usize| numbers.get(index).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(numbers.len().saturating_sub(1) / 2), at(numbers.len() / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_combined_and_a_ratio_that_does_not_repeat_is_marked() {
        let cells = |values: &[f64]| {
            [Cell::Median, Cell::Range, Cell::Ratio].map(|cell| cell(values.into()))
        };
        for (second_run, expected) in [
            ([1.0, 1.19, 3.0], ["1.0", "1.0 (0.50–3.0)", "1.0 (0.50–3.0)"]),
            ([1.0, 1.21, 3.0], ["1.0", "1.0 (0.50–3.0)", "1.0 (0.50–3.0), unstable"]),
            ([0.1, 0.8, 0.8], ["0.80", "0.80 (0.10–1.0)", "0.80 (0.10–1.0), unstable"]),
        ] {
            let results = PartResults::default();
            results.add("row", cells(&[1.0, 0.5, 1.0]).into());
            assert_eq!(results.add("single", cells(&[7.0]).into()), ["7.0"; 3]);
            assert_eq!(results.add("not measured", cells(&[]).into()), [""; 3]);
            assert_eq!(results.add("row", cells(&second_run).into()), expected);
        }
    }
}
