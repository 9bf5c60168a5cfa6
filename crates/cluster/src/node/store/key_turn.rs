//! A follower takes a turn by borrowing the leader's key locks. It needs them for a write that it must
//! compute itself, such as a script with `SCAN`, which would otherwise always conflict on a key that
//! the leader's clients keep busy.

use std::{collections::HashSet, sync::Arc, time::Instant};

use kvstore_embedded::replication::Replica;
use kvstore_storage::{ForwardTopic, KeyTurn, LockMessage, limits::LENDING_TIME};
use kvstore_types::Key;
use tokio::runtime::Handle;

use crate::node::LocalMember;

/// Keys that the leader has locked for this node until this value is dropped.
pub(super) struct BorrowedLocks<E: Replica> {
    member: Arc<LocalMember<E>>,
    id: u64,
    keys: HashSet<Key>,
    since: Instant,
}

impl<E: Replica> BorrowedLocks<E> {
    /// Waits for the locks. If the leader cannot lend them, the write proceeds without them.
    pub(super) async fn acquire(member: &Arc<LocalMember<E>>, keys: &[Key]) -> Self {
        // Without a random number, several requests may share the ID 0 and release each other's
        // locks early. That only costs fairness, because each batch still has its conditions.
        let id = getrandom::u64().unwrap_or_default();
        let keys: HashSet<Key> = keys.iter().cloned().collect();
        let names = keys.iter().map(|key| key.as_str().to_owned()).collect();

        // This value exists before the request, so that a canceled wait also sends the unlock.
        let mut locks = Self { member: Arc::clone(member), id, keys, since: Instant::now() };
        send(member, &LockMessage::Lock { id, keys: names }).await;
        locks.since = Instant::now();
        locks
    }
}

impl<E: Replica> KeyTurn for BorrowedLocks<E> {
    fn covers(&self, key: &Key) -> bool {
        self.since.elapsed() < LENDING_TIME && self.keys.contains(key)
    }
}

impl<E: Replica> Drop for BorrowedLocks<E> {
    fn drop(&mut self) {
        let member = Arc::clone(&self.member);
        let id = self.id;
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { send(&member, &LockMessage::Unlock { id }).await });
        }
    }
}

async fn send<E: Replica>(member: &LocalMember<E>, message: &LockMessage) {
    let Ok(body) = serde_json::to_vec(message) else { return };

    // Declaring the request abandoned from the start still sends it once, but prevents retries after
    // a failover. The write can proceed without the locks, and lent locks time out.
    let is_abandoned = &|| true;

    // Errors are ignored, because the write reports its own error if the leader is unreachable.
    let sender = &member.writes.service_sender;
    let _ = sender.forward_request(ForwardTopic::KeyLocks, body.into(), is_abandoned).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_messages_have_the_bytes_that_released_nodes_read() {
        let lock = LockMessage::Lock { id: 7, keys: vec!["a".into()] };
        assert_eq!(serde_json::to_string(&lock).unwrap(), r#"{"Lock":{"id":7,"keys":["a"]}}"#);

        let unlock = LockMessage::Unlock { id: 7 };
        assert_eq!(serde_json::to_string(&unlock).unwrap(), r#"{"Unlock":{"id":7}}"#);
    }
}
