//! Keeps a client-side cache correct after the leader has run its connection's reads. The follower
//! does not learn their deadlines or a script's keys, so the client must not keep those replies.

use crate::{
    execution::{executor::Executor, operation::Operation},
    handler::properties::CommandKind,
    node::tracking::table::{KeyRead, Validity},
};

impl Executor<'_> {
    pub(super) fn invalidate_forwarded_reads(&self, operations: &[Operation]) {
        let Some(id) = self.client.id_for_tracked_reads() else { return };
        let mut table = self.node.tracker.table.lock();

        let mut database = self.client.database;
        for call in operations.iter().flat_map(Operation::calls) {
            database = call.database_after(database);
            if call.spec.kind == CommandKind::Script {
                table.invalidate_whole_cache(id);
            }
            if !call.spec.is_cacheable() {
                continue;
            }

            for name in call.spec.key_names(&call.arguments) {
                if let Ok(key) = database.key(name) {
                    table.track(
                        id,
                        KeyRead { key, name, revision: None, validity: Validity::Unknown },
                    );
                }
            }
        }
    }
}
