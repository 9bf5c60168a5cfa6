//! Checks that every clause has a case and that cases cite only existing clauses.

use std::collections::BTreeSet;

use kvstore_conformance::{CLAUSES, engine};

#[test]
fn every_clause_is_cited_and_every_citation_is_a_clause() {
    let store_cases: Vec<_> =
        kvstore_conformance::cases().iter().map(|case| (case.name, case.clauses)).collect();
    let engine_cases: Vec<_> =
        engine::cases().iter().map(|case| (case.name, case.clauses)).collect();
    let cited = |cases: &[(&str, &[&'static str])]| {
        cases.iter().flat_map(|(_, clauses)| clauses.iter().copied()).collect::<BTreeSet<_>>()
    };
    let (by_stores, by_engines) = (cited(&store_cases), cited(&engine_cases));
    for (clause, about) in CLAUSES {
        let cases = if clause.starts_with('E') { &by_engines } else { &by_stores };
        assert!(cases.contains(clause), "no case cites {clause}, {about}");
    }
    let known: BTreeSet<_> = CLAUSES.iter().map(|(clause, _)| *clause).collect();
    for (name, clauses) in store_cases.iter().chain(&engine_cases) {
        assert!(clauses.iter().all(|clause| known.contains(clause)), "{name} cites {clauses:?}");
    }
    let names: BTreeSet<_> =
        store_cases.iter().chain(&engine_cases).map(|(name, _)| *name).collect();
    assert_eq!(names.len(), store_cases.len() + engine_cases.len(), "case names should be unique");
}
