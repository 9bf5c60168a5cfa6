//! Links between nodes: closed ports, new addresses, and a secret that is rotated.

use crate::rig::{Rig, url};

/// The leader could not send it entries, so each read there failed.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_no_other_can_dial_serves_over_its_own_links() {
    let mut rig = Rig::three().await;
    let follower = (rig.leader().await + 1) % 3;
    rig.stop(follower).await;
    rig.write((follower + 1) % 3, "meanwhile", "2").await;
    rig.start_with(follower, |launch| launch.url = "http://elsewhere".into()).await;
    assert_eq!(rig.read(follower, "meanwhile").await.as_deref(), Some("2"));
    rig.write(follower, "own", "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_have_all_moved_find_each_other_by_their_list() {
    let mut rig = Rig::three().await;
    for node in 0..3 {
        rig.stop(node).await;
    }
    for node in 0..3 {
        let moved = |node| format!("{}:81", url(node));
        rig.start_with(node, |launch| {
            (launch.url, launch.membership.nodes) = (moved(node), (0..3).map(moved).collect())
        })
        .await;
    }
    for node in 0..3 {
        assert_eq!(rig.read(node, "first").await.as_deref(), Some("1"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_serves_at_each_step_of_a_rotation_of_the_secret() {
    let mut rig = Rig::three().await;
    for (secret, also) in [
        ("of all three", Some("the new one")),
        ("the new one", Some("of all three")),
        ("the new one", None),
    ] {
        for node in 0..3 {
            rig.stop(node).await;
            rig.start_with(node, |launch| {
                (launch.membership.secret, launch.membership.secret_also) =
                    (secret.into(), also.map(Into::into))
            })
            .await;
            rig.write(node, "secret", secret).await;
            assert_eq!(rig.read(node, "secret").await.as_deref(), Some(secret));
        }
    }
}
