//! Where the lead goes: to a node that can write and be reached, or to the one that an operator names. And what health says meanwhile.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use kvstore_cluster::{BoxStream, Connect};
use kvstore_storage::{MembershipChange, Reason, StoreError, StoreState};
use kvstore_types::{
    Consistency, IdempotencyKey, Item, Key, Mutation, Outcome, Projection, WriteBatch,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    cluster::put,
    rig::{Launch, Rig, until, url},
};

fn without_room(launch: &mut Launch) {
    launch.config.free_space_floor_bytes = u64::MAX;
}

/// Three nodes, of which the one that is given leads alone at first, and then has the two others beside it.
async fn led_by_a_node(launch: impl Fn(&mut Launch)) -> (Rig, usize) {
    let mut rig = Rig::three().await;
    let node = rig.leader().await;
    let [behind, other] = [(node + 1) % 3, (node + 2) % 3];
    rig.stop(behind).await;
    rig.write(node, "later", "2").await;
    rig.stop(other).await;
    rig.stop(node).await;
    // Its log is the only one that can win.
    rig.start_with(node, launch).await;
    rig.start(behind).await;
    assert_eq!(rig.read(behind, "later").await.as_deref(), Some("2"));
    rig.start(other).await;
    (rig, node)
}

/// The connections between the nodes outlasted its certificate, so all called it healthy, and it kept the lead.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_certificate_has_expired_says_so_and_hands_the_lead_over() {
    let expired = |launch: &mut Launch| {
        launch.membership.listener_problem = Some(Arc::new(|| Some("it has expired".to_owned())))
    };
    let (rig, node) = led_by_a_node(expired).await;
    until("another node leads, and names the cause", async || {
        let leader = rig.leader().await;
        let problem = rig
            .cluster(leader)
            .nodes
            .into_iter()
            .find(|seen| seen.id == rig.id(node))
            .and_then(|seen| seen.problem);
        leader != node && problem.is_some_and(|problem| problem.contains("it has expired"))
    })
    .await;
}

/// All writes of the cluster got 507 for as long as it led.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_room_hands_the_lead_over() {
    let (rig, full) = led_by_a_node(without_room).await;
    for node in 0..3 {
        rig.write(node, "again", "3").await;
    }
    assert_ne!(rig.leader().await, full);
    let other = (full + 1) % 3;
    until("the others name its disk", async || {
        let cluster = rig.cluster(other);
        let seen = cluster.nodes.iter().find(|node| node.id == rig.id(full)).expect("a member");
        seen.state == Some(StoreState::DiskFull)
            && seen.problem.as_ref().is_some_and(|problem| problem.contains("free disk space"))
    })
    .await;
    assert_eq!(rig.cluster(other).nodes_to_spare(), 0);
    let refused = rig
        .node(other)
        .change_members(MembershipChange::Lead { id: rig.id(full) })
        .await
        .expect_err("it has no room");
    assert!(refused.to_string().contains("not fit to lead"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn where_no_node_has_room_one_leads_and_takes_deletes() {
    let mut rig = Rig::three().await;
    for node in 0..3 {
        rig.stop(node).await;
    }
    for node in 0..3 {
        rig.start_with(node, without_room).await;
    }
    until("a put is refused for want of room", async || {
        rig.node(0).write(put("k", "v")).await.expect_err("no room").refused_for()
            == Some(Reason::DiskFull)
    })
    .await;
    let item = Item {
        key: Key::new("first").expect("a key"),
        mutation: Mutation::Delete,
        condition: None,
    };
    let delete = Arc::new(WriteBatch::one(item, None));
    until("a delete is taken", async || {
        matches!(rig.node(1).write(Arc::clone(&delete)).await, Ok(Outcome::Applied(_)))
    })
    .await;
    assert_eq!(rig.read(2, "first").await, None);
}

/// It reached the others and kept the lead, and they refused every request.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_behind_a_closed_port_hands_the_lead_over_and_says_why() {
    let (rig, closed) = led_by_a_node(|launch| launch.url = "http://closed".into()).await;
    until("another node leads", async || rig.leader().await != closed).await;
    for node in 0..3 {
        rig.write(node, "again", "3").await;
    }
    let expected = format!("can't connect to this one at {}", url(closed));
    until("it names the cause", async || {
        rig.node(closed).status().problem.is_some_and(|problem| problem.contains(&expected))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_hands_the_lead_to_any_node_from_any_node() {
    let mut rig = Rig::three().await;
    for (asked, chosen) in [(0, 1), (0, 2), (2, 0), (0, 0)] {
        let lead = || rig.node(asked).change_members(MembershipChange::Lead { id: rig.id(chosen) });
        until("the chosen node leads", async || {
            lead().await.is_ok() && rig.leader().await == chosen
        })
        .await;
    }
    let stopped = rig.id(1);
    rig.stop(1).await;
    for (id, reason) in [(stopped, "does not answer"), (7, "there is no node 0000000000000007")] {
        let refused = rig
            .node(0)
            .change_members(MembershipChange::Lead { id })
            .await
            .expect_err("no such leader");
        assert!(
            matches!(&refused, StoreError::Members(said) if said.contains(reason)),
            "{refused}"
        );
    }
}

/// The survivor called itself the leader, and its refusals spoke of overload.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_is_not_ready_and_names_the_cause() {
    let mut rig = Rig::three().await;
    let survivor = rig.leader().await;
    until("a node is to spare", async || rig.cluster(survivor).nodes_to_spare() == 1).await;
    rig.stop((survivor + 1) % 3).await;
    rig.stop((survivor + 2) % 3).await;
    until("it is not ready", async || {
        rig.node(survivor).status().state == StoreState::Unreachable
            && !rig.cluster(survivor).has_majority()
    })
    .await;
    let cluster = rig.cluster(survivor);
    assert!(
        cluster.leader().is_none()
            && cluster.problem().is_some_and(|problem| problem.contains("majority")),
        "{cluster:?}"
    );
    let key = Key::new("first").expect("a key");
    let read = rig
        .node(survivor)
        .read(&key, Projection::Full, Consistency::Linearizable)
        .await
        .expect_err("no majority");
    let write = rig.node(survivor).write(put("k", "v")).await.expect_err("no majority");
    for refused in [read, write] {
        assert!(
            matches!(refused.refused_for(), Some(Reason::NoMajority | Reason::NoLeader)),
            "{refused}"
        );
    }
    assert!(
        rig.node(survivor)
            .read(&key, Projection::Full, Consistency::Stale)
            .await
            .expect("a stale read")
            .is_some()
    );
}

/// It was 5 to 60 nearly always, since it counted from the last contact.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_keep_up_are_not_behind_under_load() {
    let rig = Rig::three().await;
    let mut in_a_row = 0;
    until("no node is behind at 50 looks in a row", async || {
        rig.write(0, "k", "v").await;
        let is_level =
            (0..3).all(|node| rig.cluster(node).nodes.iter().all(|member| member.lag == Some(0)));
        in_a_row = if is_level { in_a_row + 1 } else { 0 };
        in_a_row == 50
    })
    .await;
}

/// Links that lose the first answer to a forwarded write.
fn losing_answers(connect: Connect) -> Connect {
    const WRITE: u8 = 16;
    let has_lost = Arc::new(AtomicBool::new(false));
    Arc::new(move |url| {
        let (connected, has_lost) = (connect(url), Arc::clone(&has_lost));
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(256 << 10);
            let ((mut calls, mut answers), (mut from, mut to)) =
                (tokio::io::split(far), tokio::io::split(connected.await?));
            tokio::spawn(async move { tokio::io::copy(&mut calls, &mut to).await });
            tokio::spawn(async move {
                // The handshake, then frames.
                tokio::io::copy(&mut (&mut from).take(14 + 8 + 32 + 32), &mut answers).await?;
                let mut head = [0; 13];
                while from.read_exact(&mut head).await.is_ok() {
                    let mut body =
                        vec![0; u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize];
                    from.read_exact(&mut body).await?;
                    if head[12] != WRITE || has_lost.swap(true, Ordering::SeqCst) {
                        answers.write_all(&[&head[..], &body].concat()).await?;
                    }
                }
                answers.shutdown().await
            });
            Ok(Box::new(near) as BoxStream)
        })
    })
}

/// The repeat met a cluster without room, and the client was given 507, "not applied".
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_repeat_does_not_hide_that_the_first_try_may_be_applied() {
    let mut rig = Rig::three().await;
    let leader = rig.leader().await;
    let asked = (leader + 1) % 3;
    rig.stop(asked).await;
    rig.start_with(asked, |launch| {
        without_room(launch);
        launch.membership.connect = losing_answers(Arc::clone(&launch.membership.connect));
    })
    .await;
    rig.read(asked, "first").await;
    let leader = rig.leader().await;
    let item = Item {
        key: Key::new("k").expect("a key"),
        mutation: Mutation::Put { value: b"v".to_vec().into(), ttl: None },
        condition: None,
    };
    let (node, batch) = (
        Arc::clone(rig.node(asked)),
        Arc::new(WriteBatch::one(item, Some(IdempotencyKey::new("once").expect("a key")))),
    );
    let written = tokio::spawn(async move { node.write(batch).await });
    until("it is applied", async || rig.read(leader, "k").await.is_some()).await;
    rig.stop(leader).await;
    rig.start_with(leader, without_room).await;
    let outcome = written.await.expect("no panic");
    assert!(!outcome.as_ref().is_err_and(StoreError::is_not_applied), "{outcome:?}");
}
