//! Compares the tree with a vector, and checks its structure after every operation.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use bytes::Bytes;
use std::ops::Range;

#[derive(Clone, Default)]
struct MemoryPages {
    pages: BTreeMap<u64, Bytes>,
    last: u64,
}

impl PageStore for MemoryPages {
    type Error = ();

    fn read(&mut self, page: u64) -> Result<Option<TreePage>, ()> {
        Ok(self.pages.get(&page).and_then(|bytes| TreePage::decode(bytes.clone(), 1)))
    }

    fn write(&mut self, page: u64, edited: Option<TreePage>) -> Result<(), ()> {
        match edited {
            Some(edited) => {
                let decoded = TreePage::decode(edited.bytes().clone(), 1).unwrap();
                assert!(decoded.count() == edited.count() && decoded.cells() == edited.cells());
                self.pages.insert(page, edited.bytes().clone())
            }
            None => self.pages.remove(&page),
        };
        Ok(())
    }

    fn allocate(&mut self) -> Result<u64, ()> {
        self.last += 1;
        Ok(self.last)
    }

    fn prefetch(&mut self, _: impl Iterator<Item = u64>) {}

    fn inconsistency(&self) {}
}

#[derive(Debug, Clone)]
enum TreeOperation {
    /// Inserts several cells with this sort key and payload size. Keys 0 and 255 are the ends.
    Insert(u8, usize, usize),
    Replace(prop::sample::Index, usize),
    Remove(prop::sample::Index, usize),
}

fn operations() -> impl Strategy<Value = Vec<TreeOperation>> {
    let key = prop_oneof![Just(0), Just(255), any::<u8>()];
    let index = any::<prop::sample::Index>;
    let operation = prop_oneof![
        6 => (key, 0..20_usize, 1..20_usize)
            .prop_map(|(key, size, count)| TreeOperation::Insert(key, size, count)),
        1 => (index(), 0..40_usize).prop_map(|(at, size)| TreeOperation::Replace(at, size)),
        4 => (index(), prop_oneof![4 => 0..4_usize, 1 => 0..120_usize])
            .prop_map(|(at, count)| TreeOperation::Remove(at, count)),
    ];
    prop::collection::vec(operation, 1..100)
}

#[derive(Clone)]
struct TreeModel {
    tree: CountedTree,
    store: MemoryPages,
    cells: Vec<Vec<u8>>,
}

impl TreeModel {
    fn new(page_bytes: usize) -> Self {
        let tree = CountedTree { key_bytes: 1, page_bytes, length: 0 };
        Self { tree, store: MemoryPages::default(), cells: Vec::new() }
    }

    fn splice(&mut self, range: Range<usize>, cell: Option<Vec<u8>>) {
        let ranks = range.start as u64..range.end as u64;
        self.tree.splice(&mut self.store, ranks, cell.as_deref()).unwrap();
        self.cells.splice(range, cell);
    }

    fn apply(&mut self, operation: &TreeOperation) {
        let cell = |key, size, tag: usize| [vec![key], vec![tag as u8; size]].concat();
        match *operation {
            TreeOperation::Insert(key, size, count) => {
                for _ in 0..count {
                    let at = self.cells.partition_point(|cell| key > 0 && cell[0] <= key);
                    self.splice(at..at, Some(cell(key, size, self.cells.len())));
                }
            }
            TreeOperation::Replace(at, size) if !self.cells.is_empty() => {
                let at = at.index(self.cells.len());
                self.splice(at..at + 1, Some(cell(self.cells[at][0], size, at)));
            }
            TreeOperation::Replace(..) => {}
            TreeOperation::Remove(at, count) => {
                let at = at.index(self.cells.len() + 1);
                self.splice(at..(at + count).min(self.cells.len()), None);
            }
        }
    }

    fn read(&mut self, mut range: Range<u64>, from_end: bool) -> Result<Vec<Bytes>, ()> {
        let mut found = Vec::new();
        while !range.is_empty() {
            let cells = self.tree.cells(
                &mut self.store,
                range.clone(),
                Direction::reverse_if(from_end),
                3,
            )?;
            if from_end {
                range.end -= cells.len() as u64;
                found.splice(0..0, cells);
            } else {
                range.start += cells.len() as u64;
                found.extend(cells);
            }
        }
        Ok(found)
    }

    /// Checks the sort keys of inner pages, and returns the number of pages below `page`.
    fn check_page(&mut self, page: &TreePage) -> usize {
        let cells = page.cells().unwrap().into_iter().filter(|_| page.level() > 0);
        let check_child = |cell: &[u8]| {
            let child = ChildRef::from_cell(cell).unwrap();
            let child = self.tree.child(&mut self.store, page, child).unwrap();
            assert_eq!(child.cell(0).unwrap()[0], cell[0], "the lowest sort key");
            1 + self.check_page(&child)
        };
        cells.map(check_child).sum()
    }

    fn check(&mut self) {
        let length = self.cells.len();
        assert_eq!(self.tree.length, length as u64);
        assert_eq!(self.read(0..length as u64, false).unwrap(), self.cells);
        let middle = self.read(length as u64 / 3..length as u64 / 2, true).unwrap();
        assert_eq!(middle, self.cells[length / 3..length / 2]);
        for key in [0, 1, 77, 200, 255] {
            let expected = self.cells.partition_point(|cell| cell[0] < key) as u64;
            let (rank, next) = self.tree.seek(&mut self.store, &[key]).unwrap();
            assert_eq!(rank, expected, "key {key}");
            assert!(next.is_none_or(|cell| cell == self.cells[rank as usize]));
        }
        let root = self.tree.root(&mut self.store).unwrap();
        let reachable = self.check_page(&root) + usize::from(length > 0);
        assert_eq!(reachable, self.store.pages.len(), "a page has leaked");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn tree_behaves_like_a_vector(operations in operations(), page_bytes in 32..300_usize) {
        let mut model = TreeModel::new(page_bytes);
        for operation in &operations {
            model.apply(operation);
            model.check();
        }
        model.splice(0..model.cells.len(), None);
        model.check();
    }

    /// A transaction sees such a mixture if another node writes while it reads.
    #[test]
    fn pages_of_different_ages_cause_no_panic_or_endless_loop(
        (before, after) in (operations(), operations()),
        stale in any::<u64>(),
    ) {
        let mut old = TreeModel::new(64);
        before.iter().for_each(|operation| old.apply(operation));
        let mut new = old.clone();
        after.iter().take(3).for_each(|operation| new.apply(operation));
        new.store.pages.retain(|page, _| stale >> (page % 64) & 1 == 0);
        old.store.pages.extend(new.store.pages);
        let length = old.tree.length;
        if let Ok(cells) = old.read(0..length, stale % 2 == 0) {
            prop_assert_eq!(cells.len() as u64, length);
        }
        prop_assert!(old.tree.seek(&mut old.store, &[99]).unwrap_or_default().0 <= length);
        let _ = old.tree.splice(&mut old.store, length / 3..length / 2, Some(&[99]));
    }
}

#[test]
fn queue_keeps_its_pages_full_and_random_removals_merge_them() {
    let mut model = TreeModel::new(200);
    let size = |model: &TreeModel| model.store.pages.len() * 200;
    for key in [0, 255] {
        model.apply(&TreeOperation::Insert(key, 7, 2_000));
    }
    assert!(size(&model) < 4_000 * 10 * 5 / 4, "{} bytes", size(&model));
    for step in 0..3_800 {
        let at = step * 7_919 % model.cells.len();
        model.splice(at..at + 1, None);
    }
    model.check();
    assert!(size(&model) < 200 * 10 * 5, "{} bytes", size(&model));
}

#[test]
fn edit_outside_a_page_fails_instead_of_truncating_it() {
    let page = TreePage::empty(0).splice(0..0, &[b"a", b"b"]).unwrap();
    for (start, end) in (0..5).flat_map(|start| (0..5).map(move |end| (start, end))) {
        let is_valid = start <= end && end <= 2;
        assert_eq!(page.splice(start..end, &[b"c"]).is_some(), is_valid, "{start}..{end}");
    }
    assert!(page.splice(0..0, &[vec![0; 1 << 16]]).is_none());
}

#[test]
fn malformed_inner_cell_is_not_spliced_into_a_page() {
    let inner = TreePage::empty(1);
    assert!(inner.splice(0..0, &[[1; 13]]).is_some());
    assert!(inner.splice(0..0, &[[1; 11]]).is_none(), "the cell is too short");
    assert!(inner.splice(0..0, &[[0; 13]]).is_none(), "the child has no elements");
}

#[test]
fn children_outside_a_page_are_an_error() {
    let inner = TreePage::empty(1).splice(0..0, &[[1; 13]]).unwrap();
    assert_eq!(inner.children(1).unwrap().count(), 0);
    assert!(inner.children(2).is_none());

    let leaf = TreePage::empty(0).splice(0..0, &[[1; 13]]).unwrap();
    assert!(leaf.children(0).is_none());
    assert!(leaf.join(&inner).is_none());
}

#[test]
fn page_number_that_does_not_fit_a_cell_is_not_stored() {
    let mut model = TreeModel::new(32);
    model.splice(0..0, Some(vec![1; 20]));
    let before = model.store.pages.clone();

    model.store.last = (1 << 48) - 1;
    assert!(model.tree.splice(&mut model.store, 1..1, Some(&[2; 20])).is_err());
    assert_eq!(model.store.pages, before);
}

#[test]
fn cell_without_a_sort_key_is_not_stored() {
    let mut model = TreeModel::new(32);
    assert!(model.tree.splice(&mut model.store, 0..0, Some(&[])).is_err());
    assert!(model.store.pages.is_empty());
}

#[test]
fn read_beyond_the_last_rank_fails_instead_of_repeating_cells() {
    let mut model = TreeModel::new(32);
    model.apply(&TreeOperation::Insert(1, 4, 10));
    assert!(model.read(0..11, true).is_err());
}

#[test]
fn overwritten_cells_grow_and_shrink_in_a_tree_of_any_height() {
    for (length, page_bytes) in [(1, 32), (3, 64), (200, 32), (200, 300)] {
        let mut model = TreeModel::new(page_bytes);
        for key in 0..length {
            model.apply(&TreeOperation::Insert(key, 2, 1));
        }

        for step in 0..400_usize {
            let rank = step * 7_919 % model.cells.len();
            let cell = [vec![rank as u8], vec![step as u8; step * 31 % 40]].concat();
            let found = model.tree.last_before(&mut model.store, &[rank as u8 + 1]).unwrap();

            model.tree.overwrite(&mut model.store, &found.unwrap(), &cell).unwrap();
            model.cells[rank] = cell;
            model.check();
        }
    }
}
