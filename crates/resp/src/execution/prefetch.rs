//! Reads ahead for consecutive commands that each use one member of the same large collection. On
//! PostgreSQL, a pipeline of such commands would otherwise wait for a round trip for each of them.

use foldhash::HashMap;
use kvstore_structures::Collection;
use kvstore_types::{Key, Projection};

use crate::{
    handler::{call::CommandCall, command::CommandContext},
    limits::PREFETCHED_COMMANDS_MAX,
};

/// Loads the pages that the first calls will need. Errors are left to those calls.
pub(super) fn prefetch_members<'a>(
    context: &mut CommandContext<'_>,
    calls: impl Iterator<Item = &'a CommandCall>,
) {
    let view = &mut *context.view;
    if !view.has_paged_heads() || !view.benefits_from_prefetch() {
        return;
    }

    let mut members: HashMap<Key, Vec<_>> = HashMap::default();
    for call in calls.take(PREFETCHED_COMMANDS_MAX) {
        // `options.member` gives the index of the argument that names a member, and its use.
        if let Some((index, usage)) = call.spec.options.member
            && let Some(member) = call.arguments.get(index)
            && let Some((key, _)) = call.keys(context.client.database).next()
            && view.is_paged_head(&key)
        {
            members.entry(key).or_default().push((member, usage));
        }
    }

    for (key, members) in members {
        if let Ok(Some(head)) = view.get(&key, Projection::Full)
            && let Some(kind) = Collection::paged_kind(&head)
            && let Ok(collection) = Collection::open(view, key, kind)
        {
            // `prefetch` takes the items and the index of the next one, and reads ahead from there.
            let from_start = (&*members, 0);
            let _ = collection.prefetch(view, from_start, |(member, usage)| (member, *usage));
        }
    }
}
