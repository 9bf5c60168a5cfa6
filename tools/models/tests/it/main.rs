//! Model checks for protocols that are too complex to verify by reasoning. Each model is checked
//! over all interleavings within its bounds.
//!
//! Each model also has deliberate flaws that omit one safeguard from the protocol. The checker must
//! then find a violation, which shows both that the safeguard is necessary and that the checker is
//! effective.

#![expect(
    clippy::indexing_slicing,
    reason = "the models index small, fixed sets of nodes and writes"
)]

mod fence;
mod membership;

use std::{fmt::Debug, hash::Hash, io::Write as _, time::Instant};

use stateright::{Checker, HasDiscoveries, Model};

/// Checks a model, and returns the finished checker and a one-line report.
fn check<M>(model: M) -> (impl Checker<M>, String)
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let started_at = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let name = format!("{model:?}");
    // Search depth-first, because that finds violations sooner. Many long paths lead to a
    // violation, but a breadth-first search would have to explore all shorter paths first. Use
    // `spawn_bfs` to get a short counterexample.
    let checker = model
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    let (all, unique, depth) =
        (checker.state_count(), checker.unique_state_count(), checker.max_depth());
    let report = format!(
        "{name}: {all} states, {unique} unique, depth {depth}, in {:.1?}\n",
        started_at.elapsed()
    );
    (checker, report)
}

fn print_report(report: &str) {
    std::io::stderr().write_all(report.as_bytes()).expect("stderr is writable");
}
