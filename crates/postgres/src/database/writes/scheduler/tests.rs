//! Tests that bulk writes do not hold up small ones, and that no write starves.

use kvstore_types::{Item, Key, Mutation};

use super::*;
use crate::database::writes::claim::WriteClaim;

struct TestWrite(Arc<WriteBatch>, WriteClaim);

impl QueuedWrite for TestWrite {
    fn batch(&self) -> &Arc<WriteBatch> {
        &self.0
    }

    fn claim(&self) -> &WriteClaim {
        &self.1
    }
}

/// The number of items and the length of their values.
type Shape = (usize, usize);

const SMALL: Shape = (1, 10);
const BULK_SHAPES: [Shape; 4] = [(1, 100_000), (1_000, 10), (1, 4_000_000), (10_000, 10)];

/// Returns a write whose first key is `name`.
fn write(name: &str, (items, value_bytes): Shape) -> TestWrite {
    let mutation = Mutation::Put { value: vec![0; value_bytes].into(), ttl: None };
    let key = |number| if number == 0 { name.to_owned() } else { format!("{name}/{number}") };
    let item = |number| Item {
        key: Key::new(&key(number)).unwrap(),
        mutation: mutation.clone(),
        condition: None,
    };
    let batch = WriteBatch::new((0..items).map(item).collect(), None).unwrap();
    TestWrite(batch.into(), WriteClaim::default())
}

fn start_all(scheduler: &mut WriteScheduler<TestWrite>) -> Vec<RunningGroup> {
    std::iter::from_fn(|| scheduler.next_group()).map(|(running, _)| running).collect()
}

fn first_keys(groups: &[RunningGroup]) -> Vec<Vec<&str>> {
    let batches = groups.iter().map(|group| group.batches.iter());
    batches.map(|group| group.map(|batch| batch.items()[0].key.as_str()).collect()).collect()
}

#[test]
fn each_class_has_its_own_groups() {
    for (connections, expected) in [(16, 4), (4, 3), (1, 1)] {
        for shape in BULK_SHAPES {
            let mut scheduler = WriteScheduler::new(connections);
            let mut start = |name: &str, shape| {
                scheduler.push(write(name, shape));
                start_all(&mut scheduler)
            };
            let bulk = (0..6).flat_map(|number| start(&format!("bulk-{number}"), shape));
            assert_eq!(bulk.count(), expected, "{shape:?} with {connections} connections");
            let small = Vec::from_iter(["a", "b", "c"].iter().flat_map(|name| start(name, SMALL)));
            assert_eq!(first_keys(&small), [["a"], ["b"]], "during {shape:?}");
        }
    }
}

#[test]
fn small_writes_share_a_group_without_the_bulk_write_between_them() {
    for shape in BULK_SHAPES {
        let mut scheduler = WriteScheduler::new(16);
        for (name, shape) in [("a", SMALL), ("bulk", shape), ("b", SMALL)] {
            scheduler.push(write(name, shape));
        }
        assert_eq!(first_keys(&start_all(&mut scheduler)), [vec!["a", "b"], vec!["bulk"]]);
    }
}

#[test]
fn stream_of_writes_to_a_key_starves_no_other_class() {
    let shapes = [SMALL, BULK_SHAPES[0], BULK_SHAPES[3]];
    for (stream, other) in shapes.iter().flat_map(|stream| shapes.map(|other| (*stream, other))) {
        let mut scheduler = WriteScheduler::new(16);
        scheduler.push(write("key", stream));
        let running = start_all(&mut scheduler);
        let waiting = write("key", other);
        let batch = Arc::clone(&waiting.0);
        scheduler.push(waiting);
        scheduler.push(write("key", stream));
        assert!(start_all(&mut scheduler).is_empty(), "groups must not share a key");
        scheduler.finish(&running[0]);
        let [next] = &start_all(&mut scheduler)[..] else { panic!("one group should start") };
        assert!(Arc::ptr_eq(&next.batches[0], &batch), "{other:?} during {stream:?}");
    }
}

#[test]
fn large_value_passes_the_backlog_of_a_load() {
    for value_bytes in [600_000, 4_000_000, 16_000_000] {
        let mut scheduler = WriteScheduler::new(16);
        for _ in 0..8 {
            scheduler.push(write("load", (10_000, 600)));
        }
        assert_eq!(first_keys(&start_all(&mut scheduler)), [["load"]]);

        scheduler.push(write("job", (1, value_bytes)));
        assert_eq!(first_keys(&start_all(&mut scheduler)), [["job"]], "{value_bytes} bytes");
    }
}

#[test]
fn write_that_waits_for_its_key_holds_up_no_other_key() {
    let shapes = [&[SMALL, (1, 400_000), (1, 600_000)][..], &BULK_SHAPES].concat();
    for (blocked, other) in shapes.iter().flat_map(|a| shapes.iter().map(|b| (*a, *b))) {
        for waiting in 1..=3 {
            let mut scheduler = WriteScheduler::new(16);
            scheduler.push(write("locked", blocked));
            let running = start_all(&mut scheduler);
            for _ in 0..waiting {
                scheduler.push(write("locked", blocked));
            }

            scheduler.push(write("other", other));
            let started = start_all(&mut scheduler);
            assert_eq!(first_keys(&started), [["other"]], "{other:?} after {waiting} {blocked:?}");

            scheduler.finish(&running[0]);
            assert_eq!(first_keys(&start_all(&mut scheduler))[0][0], "locked");
        }
    }
}

#[test]
fn large_write_is_not_passed_by_writes_to_its_other_keys() {
    const LARGE: Shape = (1, 1_200_000);
    let mut scheduler = WriteScheduler::new(16);
    scheduler.push(write("locked", LARGE));
    let _running = start_all(&mut scheduler);

    scheduler.push(write("locked", (2, 600_000)));
    scheduler.push(write("locked/1", LARGE));
    assert!(start_all(&mut scheduler).is_empty());
}
