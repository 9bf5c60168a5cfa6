//! Adds up the server's usage pages, and keeps only the largest folders and the top-ranked keys.

use std::{cmp::Reverse, collections::HashMap};

use kvstore_client::{FolderUsage, KeyUsage, UsagePage};
use kvstore_service::USAGE_RANKED_KEYS_MAX;

/// Adds `page` to `sum`. Afterward, `sum` includes at least the `folders_max` largest folders.
pub(super) fn add_page(sum: &mut UsagePage, page: UsagePage, folders_max: usize) {
    sum.totals += page.totals;
    sum.next_cursor = page.next_cursor;

    for folder in page.folders {
        add_folder(&mut sum.folders, folder, folders_max);
    }

    sum.largest.extend(page.largest);
    keep_largest(&mut sum.largest, USAGE_RANKED_KEYS_MAX, |key| key.bytes);

    sum.longest.extend(page.longest);
    keep_highest_of_each_type(&mut sum.longest, |key| key.length);

    sum.active.extend(page.active);
    keep_highest_of_each_type(&mut sum.active, |key| key.updated_at.clone());
}

/// Folders arrive in key order, so only the last folder can continue on the next page.
fn add_folder(folders: &mut Vec<FolderUsage>, folder: FolderUsage, folders_max: usize) {
    if let Some(last) = folders.last_mut()
        && last.prefix == folder.prefix
    {
        last.totals += folder.totals;
        return;
    }

    // All earlier folders are complete now, so the small ones can be dropped to save memory.
    // Waiting until there are twice as many as needed avoids a sort for every folder.
    if folders.len() / 2 > folders_max {
        keep_largest(folders, folders_max, |folder| folder.totals.bytes);
    }
    folders.push(folder);
}

/// Sorts by descending `measure`, and keeps the first `USAGE_RANKED_KEYS_MAX` keys of each type.
fn keep_highest_of_each_type<T: Ord>(keys: &mut Vec<KeyUsage>, measure: fn(&KeyUsage) -> T) {
    keys.sort_by_key(|key| Reverse(measure(key)));

    let mut counts = HashMap::new();
    keys.retain(|key| {
        let count = counts.entry(key.type_name.clone()).or_insert(0);
        *count += 1;
        *count <= USAGE_RANKED_KEYS_MAX
    });
}

pub(super) fn keep_largest<T>(items: &mut Vec<T>, count: usize, measure: fn(&T) -> u64) {
    items.sort_by_key(|item| Reverse(measure(item)));
    items.truncate(count);
}
