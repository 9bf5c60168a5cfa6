//! Optimistic writing of a group: snapshot, plan, commit; again where other nodes changed what it rests on; and its members singly
//! where that does not end, or where the database refuses what one of them holds. Every member gets exactly one answer.

use std::sync::Arc;

use kvstore_storage::{Cover, Reason, StoreError};
use kvstore_types::{Outcome, WriteBatch};
use tokio::sync::oneshot;

use super::{
    commit::Hold,
    error::Failure,
    limits::{DATABASE_ATTEMPTS_MAX, DATABASE_LIGHT_ITEMS_MAX, DATABASE_LONE_ATTEMPTS_MAX},
    plan::Plan,
    pool::leave,
    shared::Shared,
};
use crate::boot_instant::BootInstant;

pub(super) type Written = Result<Outcome, StoreError>;

/// A batch whose turn has come, and who waits for it.
pub(super) struct Member {
    pub(super) batch: Arc<WriteBatch>,
    pub(super) reply: oneshot::Sender<Written>,
    /// After this it must not be written any more: others may have gone on without it.
    pub(super) until: BootInstant,
    /// What keeps a cache true meanwhile, where there is one.
    pub(super) cover: Option<Box<dyn Cover>>,
}

impl Member {
    /// Whether nobody counts with it any more.
    pub(super) fn is_late(&self) -> bool {
        self.reply.is_closed() || self.until < BootInstant::now()
    }

    /// Whether its cover, if it has one, is still one on this run of the server.
    pub(super) fn holds(&self, server: u64) -> bool {
        self.cover.as_ref().is_none_or(|cover| cover.holds(server))
    }

    /// Tells what became of it: to the cover too, since the caller may have gone away.
    pub(super) fn answer(self, written: Written) {
        if let Some(cover) = self.cover {
            cover.conclude(&written);
        }
        let _ = self.reply.send(written);
    }
}

pub(super) async fn write(shared: &Shared, group: Vec<Member>) {
    let mut left = group;
    while !left.is_empty() {
        left = round(shared, left).await;
    }
}

/// Gives the members that were left for the next round; of one round at least the first is answered.
async fn round(shared: &Shared, mut group: Vec<Member>) -> Vec<Member> {
    // Whoever is left of several is written alone after that.
    let is_lone = group.len() == 1;
    let attempts = if is_lone { DATABASE_LONE_ATTEMPTS_MAX } else { DATABASE_ATTEMPTS_MAX };
    let mut last = None;
    for number in 0..attempts {
        group = in_time(shared, group);
        if group.is_empty() {
            return group;
        }
        match attempt(shared, &group, hold(&group, number)).await {
            Ok(outcomes) => return answer(group, outcomes),
            Err(Failure::Again(error)) => last = Some(error),
            Err(Failure::Refused(error)) => {
                last = Some(error);
                break;
            }
            Err(Failure::Final(error)) => {
                refuse(group, &error);
                return Vec::new();
            }
        }
    }
    if !is_lone {
        for member in group {
            Box::pin(write(shared, vec![member])).await;
        }
    } else if let Some(error) = last {
        refuse(group, &error);
    }
    Vec::new()
}

/// Those that may still be written; the others are told that they were not. A write must not take effect long after its caller was told
/// that the outcome is unknown: by then the caller has looked, and gone on.
fn in_time(shared: &Shared, group: Vec<Member>) -> Vec<Member> {
    let server = shared.server();
    let (in_time, late): (Vec<_>, Vec<_>) =
        group.into_iter().partition(|member| !member.is_late() && member.holds(server));
    let (late, uncovered): (Vec<_>, Vec<_>) = late.into_iter().partition(Member::is_late);
    refuse(late, &too_late());
    refuse(
        uncovered,
        &Reason::DatabaseUnavailable
            .caused_by("the database was restarted or failed over before the write was made"),
    );
    in_time
}

fn too_late() -> StoreError {
    Reason::DatabaseBusy.into()
}

fn answer(group: Vec<Member>, outcomes: Vec<Option<Outcome>>) -> Vec<Member> {
    let mut left = Vec::new();
    for (member, outcome) in group.into_iter().zip(outcomes) {
        match outcome {
            Some(outcome) => member.answer(Ok(outcome)),
            None => left.push(member),
        }
    }
    left
}

fn refuse(group: Vec<Member>, error: &StoreError) {
    for member in group {
        member.answer(Err(error.clone()));
    }
}

/// A batch that was too late several times holds its rows: where another node's round trips are shorter, it would be too late for ever.
fn hold(group: &[Member], number: u32) -> Hold {
    match group {
        [lone]
            if number >= DATABASE_ATTEMPTS_MAX
                && lone.batch.items().len() <= DATABASE_LIGHT_ITEMS_MAX =>
        {
            Hold::Rows
        }
        _ => Hold::Nothing,
    }
}

async fn attempt(
    shared: &Shared,
    group: &[Member],
    hold: Hold,
) -> Result<Vec<Option<Outcome>>, Failure> {
    let batches: Vec<&WriteBatch> = group.iter().map(|member| &*member.batch).collect();
    let (lease, snapshot) = shared.snapshot(&batches, hold).await?;
    if group.iter().any(|member| member.is_late() || !member.holds(snapshot.server)) {
        if lease.is_begun() {
            leave(lease).await;
        }
        return Err(Failure::Again(too_late()));
    }
    let plan = Plan::new(batches.into_iter(), &snapshot);
    if !plan.is_empty() {
        group.iter().filter_map(|member| member.cover.as_ref()).for_each(|cover| cover.begin());
        shared.commit(lease, &plan, &snapshot).await?;
    } else if lease.is_begun() {
        leave(lease).await;
    }
    if let Some(applied) = plan.applied {
        shared.note_applied(applied);
    }
    Ok(plan.outcomes)
}
