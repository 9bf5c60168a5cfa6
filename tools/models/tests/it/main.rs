//! Models of the protocols that are too entangled for reasoning alone, each checked through all its interleavings within its bounds.
//!
//! Each has deliberate flaws, which leave out one thing that the protocol does. That the checker finds what goes wrong then shows that this thing is
//! needed, and that the checker looks.

#![expect(clippy::indexing_slicing, reason = "nodes and writes are few, and numbered")]

mod fence;
mod membership;

use std::{fmt::Debug, hash::Hash, io::Write as _, time::Instant};

use stateright::{Checker, HasDiscoveries, Model};

/// What a run came to.
fn check<M>(model: M) -> (impl Checker<M>, String)
where
    M: Model + Debug + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let started_at = Instant::now();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let name = format!("{model:?}");
    // Depth first: many long paths end in a flaw, and one is found long before all shorter ones are searched. With `spawn_bfs` the
    // counterexample is short.
    let checker = model
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    let (all, unique, depth) =
        (checker.state_count(), checker.unique_state_count(), checker.max_depth());
    let report = format!(
        "{name}: {all} states, {unique} of them different, depth {depth}, in {:.1?}\n",
        started_at.elapsed()
    );
    (checker, report)
}

fn print_report(report: &str) {
    std::io::stderr().write_all(report.as_bytes()).expect("a place to report to");
}
