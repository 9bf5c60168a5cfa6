//! Changes of members that must be refused, finished, or taken as a new address.

use futures_util::FutureExt as _;
use kvstore_storage::{MembershipChange, StoreState};

use crate::rig::{Rig, until, url};

/// The cluster took no write until the stopped node was back, and stayed half changed.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_needs_an_absent_node_is_refused() {
    let mut rig = Rig::three().await;
    let (stopped, removed) = (rig.id(1), rig.id(2));
    rig.stop(1).await;
    rig.write(0, "k", "1").await;
    let refused = rig
        .node(0)
        .change_members(MembershipChange::Remove { id: removed })
        .await
        .expect_err("no majority after it");
    assert!(refused.to_string().contains(&format!("{stopped:016x} ({})", url(1))), "{refused}");
    rig.write(0, "k", "2").await;
    assert_eq!(
        rig.cluster(0).voter_sets.iter().map(|voters| voters.len()).collect::<Vec<_>>(),
        [3]
    );
    rig.node(0)
        .change_members(MembershipChange::Remove { id: stopped })
        .await
        .expect("the absent one may go");
}

/// Majorities of the old and of the new members were needed for good.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_was_left_after_its_first_step_is_finished() {
    let rig = Rig::three().await;
    let leader = rig.leader().await;
    let mut removal =
        rig.node(leader).change_members(MembershipChange::Remove { id: rig.id((leader + 1) % 3) });
    until("the first step is taken", async || {
        rig.cluster(leader).voter_sets.iter().any(|voters| voters.len() == 2)
            || (&mut removal).now_or_never().is_some()
    })
    .await;
    drop(removal);
    until("two voters are left", async || {
        rig.cluster(leader).voter_sets.iter().map(|voters| voters.len()).eq([2])
    })
    .await;
}

/// `add` said "a part of this cluster already", and only an empty directory helped.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_at_a_new_url_is_given_that_as_its_address() {
    let mut rig = Rig::three().await;
    rig.stop(1).await;
    rig.start_with(1, |launch| launch.url = "http://moved".into()).await;
    let add = || {
        rig.node(0)
            .change_members(MembershipChange::Add { url: "http://moved".into(), replaces: None })
    };
    until("the address is changed", async || add().await.is_ok()).await;
    until("all nodes have it, and find nothing wrong", async || {
        (0..3).map(|node| rig.cluster(node).nodes).all(|members| {
            members.len() == 3
                && members.iter().all(|member| {
                    member.problem.is_none()
                        && (member.id == rig.id(1)) == (member.url == "http://moved")
                })
        })
    })
    .await;
    rig.write(1, "k", "v").await;
}

/// Its log advised `add`, which made four members with the lost one.
#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_at_the_address_of_a_lost_one_names_the_replacement() {
    let mut rig = Rig::three().await;
    let lost = rig.id(1);
    // A member that is not known to have stored an entry counts as joining, not as lost.
    let log_ends = || std::fs::read_to_string(rig.data(0).join("LOG_ENDS")).unwrap_or_default();
    until("the first node knows that it has data", async || {
        log_ends().contains(&format!("{lost:016x}"))
    })
    .await;
    rig.stop(1).await;
    rig.empty_directory(1).await;
    rig.start(1).await;
    let command = format!("kvstore cluster replace {lost:016x}");
    until("it names the command", async || {
        rig.node(1).status().problem.is_some_and(|problem| problem.contains(&command))
    })
    .await;
    let refused = rig
        .node(0)
        .change_members(MembershipChange::Add { url: url(1), replaces: None })
        .await
        .expect_err("four members");
    assert!(refused.to_string().contains(&command), "{refused}");
    rig.node(0)
        .change_members(MembershipChange::Add { url: url(1), replaces: Some(lost) })
        .await
        .expect("replaced");
    assert_eq!(rig.read(1, "first").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_with_an_objection_form_no_cluster() {
    let mut rig = Rig::empty();
    for node in 0..3 {
        rig.start_with(node, |launch| launch.membership.objection = Some("a short secret".into()))
            .await;
    }
    until("each says why", async || {
        (0..3).map(|node| rig.node(node).status()).all(|status| {
            status.state == StoreState::Unreachable
                && status.problem.is_some_and(|problem| problem.contains("a short secret"))
        })
    })
    .await;
    assert!(rig.cluster(0).nodes.is_empty());
}
