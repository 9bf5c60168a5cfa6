//! `Listeners`: one reader of the change feed at each node. Each must receive every acknowledged put and no refused one, in the same
//! order as the others, or get 410.

use std::collections::BTreeSet;

use kvstore_client::Client;

use super::patience::eventually;
use crate::journal::{Answer, Change, Op};
use crate::listener::{Listener, Stream};
use crate::verify::Contents;

pub(super) struct Listeners {
    listeners: Vec<Listener>,
    /// Puts that were compared.
    puts: usize,
}

impl Listeners {
    /// Starts them while the load's keys are absent.
    pub(super) async fn start(clients: &[Client]) -> anyhow::Result<Self> {
        let mut listeners = Vec::new();
        for client in clients {
            let mut listener = Listener::resyncing();
            eventually("a listener gets a cursor", async || listener.listen(client).await).await?;
            listeners.push(listener);
        }
        Ok(Self { listeners, puts: 0 })
    }

    /// Compares them with each other, with the requests since the last check, and with the contents, while the load is stopped.
    pub(super) async fn check(&mut self, ops: &[Op], contents: &Contents) -> anyhow::Result<()> {
        for (number, listener) in (1..).zip(&self.listeners) {
            let differences = listener.compare(contents).await;
            anyhow::ensure!(
                differences.is_empty(),
                "the listener at node-{number} differs from the store: {:?}",
                differences.first()
            );
        }
        let streams = eventually("the listeners agree", async || {
            let streams: Vec<_> = self.listeners.iter().map(Listener::stream).collect();
            check_streams(&streams, ops).map(|()| streams)
        });
        let streams = streams.await?;
        let last = streams
            .iter()
            .filter_map(|stream| stream.puts.last())
            .map(|put| put.revision)
            .max()
            .unwrap_or(0);
        self.listeners.iter().for_each(|listener| listener.forget(last));
        self.puts += streams.iter().map(|stream| stream.puts.len()).sum::<usize>();
        Ok(())
    }

    pub(super) fn text(&self) -> String {
        let resyncs: u64 = self.listeners.iter().map(Listener::resyncs).sum();
        format!(
            "{} listeners agreed on {} puts, and got 410 {resyncs} times",
            self.listeners.len(),
            self.puts
        )
    }
}

fn check_streams(streams: &[Stream], ops: &[Op]) -> anyhow::Result<()> {
    let refused: BTreeSet<u64> =
        ops.iter().filter(|op| matches!(op.answer, Answer::NotApplied)).map(|op| op.id).collect();
    let longest = streams
        .iter()
        .map(|stream| stream.puts.as_slice())
        .max_by_key(|puts| puts.len())
        .unwrap_or_default();
    for (number, Stream { puts, follows_a_gap }) in (1..).zip(streams) {
        let received: BTreeSet<_> =
            puts.iter().map(|put| (put.revision, put.key.as_str())).collect();
        let first =
            if *follows_a_gap { puts.first().map_or(u64::MAX, |put| put.revision) } else { 0 };
        let missed = ops
            .iter()
            .flat_map(acknowledged_puts)
            .find(|put| put.0 >= first && !received.contains(put));
        anyhow::ensure!(
            missed.is_none(),
            "the listener at node-{number} missed {missed:?} without a 410"
        );
        let is_ordered = received.len() == puts.len() && puts.is_sorted_by_key(|put| put.revision);
        anyhow::ensure!(
            is_ordered,
            "the listener at node-{number} received puts twice, or out of order"
        );
        let phantom = puts.iter().find(|put| put.op.is_none_or(|op| refused.contains(&op)));
        anyhow::ensure!(
            phantom.is_none(),
            "the listener at node-{number} received {phantom:?}, which was not applied"
        );
        let agrees = if *follows_a_gap { longest.ends_with(puts) } else { longest == puts };
        anyhow::ensure!(
            agrees,
            "the listener at node-{number} received other puts than another one: {} and {}",
            puts.len(),
            longest.len()
        );
    }
    Ok(())
}

fn acknowledged_puts(op: &Op) -> impl Iterator<Item = (u64, &str)> {
    op.writes.iter().filter_map(|write| match (op.answer, write.change) {
        (Answer::Applied { revision: Some(revision), .. }, Change::Put { .. }) => {
            Some((revision, write.key.as_str()))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{Journal, Write};
    use crate::listener::Put;

    /// Requests 1 and 2 are acknowledged with these revisions, 3 has no response, and 4 is refused.
    fn check(streams: &[(&[u64], bool)]) -> String {
        let journal = Journal::default();
        for id in 1..=4 {
            let ticket = journal.begin(
                None,
                vec![Write { key: "k".into(), change: Change::Put { length: 1, ttl: None } }],
                None,
                None,
            );
            match id {
                1 | 2 => journal.applied(ticket, Some(id)),
                3 => {}
                _ => journal.not_applied(ticket),
            }
        }
        let put = |id: &u64| Put { revision: *id, key: "k".into(), op: Some(*id) };
        let streams: Vec<_> = streams
            .iter()
            .map(|(ids, gap)| Stream { puts: ids.iter().map(put).collect(), follows_a_gap: *gap })
            .collect();
        check_streams(&streams, &journal.take())
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn a_gap_is_accepted_after_a_410_alone() {
        assert_eq!(check(&[(&[1, 2, 3], false), (&[2, 3], true), (&[], true)]), "");
        assert!(check(&[(&[1, 2, 3], false), (&[2, 3], false)]).contains("node-2 missed"));
        assert!(check(&[(&[1, 3], true)]).contains("node-1 missed"));
    }

    #[test]
    fn phantoms_repeats_and_disagreement_are_found() {
        assert!(check(&[(&[1, 2, 4], false)]).contains("was not applied"));
        assert!(check(&[(&[1, 2, 2], false)]).contains("twice"));
        assert!(check(&[(&[2, 1], false)]).contains("out of order"));
        assert!(check(&[(&[1, 2, 3], false), (&[1, 2], false)]).contains("other puts"));
    }
}
