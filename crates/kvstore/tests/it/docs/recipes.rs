//! Checks that the examples which read, modify and write an entry keep its TTL. Other tests run them.

use std::path::Path;

const PAGES: [&str; 7] = [
    "README.md",
    "clients/js/README.md",
    "clients/python/README.md",
    "crates/client/README.md",
    "docs/getting-started.md",
    "docs/guides/recipes.md",
    "examples/postgres/README.md",
];

/// How the examples make a write depend on a revision that they have read.
const CONDITIONS: [&str; 5] = [
    "if_revision=entry",
    "\"if_revision\": todo",
    "ifRevision: revision",
    "If-Match: $etag",
    "        condition,",
];

#[test]
fn conditional_puts_in_examples_keep_the_ttl() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for page in PAGES {
        let text = std::fs::read_to_string(repository.join(page)).unwrap();
        // Rust's options continue on the next line.
        let text = text.replace("condition,\n", "condition,");
        let is_write = |line: &&str| CONDITIONS.iter().any(|condition| line.contains(condition));

        let writes = Vec::from_iter(text.lines().filter(is_write));
        assert!(!writes.is_empty(), "{page} has no conditional write");
        for write in writes {
            assert!(write.contains("keep"), "{page} removes the TTL: {write}");
        }
    }
}
