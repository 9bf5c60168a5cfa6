//! Tests publish/subscribe across nodes that share a PostgreSQL database, and with the change feed
//! turned off.

use std::thread;

use crate::support::{
    backend::TestDatabase,
    resp_client::{LISTEN, RespClient, assert_starts_with},
    running::eventually,
};

#[test]
fn messages_reach_other_nodes_in_order_and_exactly_once() {
    const BURSTS: usize = 20;
    const BURST_LENGTH: usize = 25;
    let database = TestDatabase::create();
    let nodes = [database.start_node(&LISTEN), database.start_node(&LISTEN)];
    let mut publishers = nodes.each_ref().map(RespClient::connect);
    let mut subscribers = nodes.each_ref().map(RespClient::connect);
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.query("SUBSCRIBE other"), "[subscribe other :1]");
    }
    // These messages precede the subscriptions to `news`, so they must not be delivered. That must
    // hold even if a node reads them from the change feed only after its client has subscribed.
    for publisher in &mut publishers {
        assert_eq!(publisher.query("PUBLISH news early"), ":0");
    }
    for subscriber in &mut subscribers {
        assert_eq!(subscriber.query("SUBSCRIBE news"), "[subscribe news :2]");
    }
    thread::scope(|scope| {
        for (node, publisher) in publishers.iter_mut().enumerate() {
            scope.spawn(move || {
                for burst in 0..BURSTS {
                    let numbers = burst * BURST_LENGTH..(burst + 1) * BURST_LENGTH;
                    let commands: Vec<_> =
                        numbers.map(|number| format!("PUBLISH news {node}-{number}")).collect();
                    // The reply counts only the subscribers of the publisher's own node.
                    let expected = [":1"; BURST_LENGTH].join("; ");
                    assert_eq!(publisher.query(&commands.join("; ")), expected);
                }
            });
        }
    });
    assert_eq!(publishers[0].query("PUBLISH news last"), ":1");
    let [first, second] = subscribers.map(|mut subscriber| {
        let messages = std::iter::repeat_with(|| subscriber.next());
        messages.take_while(|message| message != "[message news last]").collect::<Vec<_>>()
    });
    assert_eq!(first, second, "all nodes must deliver the same order");
    for node in 0..nodes.len() {
        let prefix = format!("[message news {node}-");
        let received = first.iter().filter(|message| message.starts_with(&prefix)).cloned();
        let sent = (0..BURSTS * BURST_LENGTH).map(|number| format!("{prefix}{number}]"));
        assert_eq!(received.collect::<Vec<_>>(), sent.collect::<Vec<_>>());
    }
    assert_eq!(first.len(), nodes.len() * BURSTS * BURST_LENGTH, "{first:?}");
}

#[test]
fn subscriber_receives_nothing_that_another_node_published_earlier() {
    let database = TestDatabase::create();
    let nodes = [database.start_node(&LISTEN), database.start_node(&LISTEN)];
    let [mut publisher, mut subscriber] = nodes.each_ref().map(RespClient::connect);
    for round in 0..20 {
        assert_eq!(publisher.query("PUBLISH news early"), ":0");
        assert_eq!(subscriber.query("SUBSCRIBE news"), "[subscribe news :1]");
        assert_eq!(publisher.query(&format!("PUBLISH news {round}")), ":0");
        assert_eq!(subscriber.next(), format!("[message news {round}]"));
        assert_eq!(subscriber.query("UNSUBSCRIBE news"), "[unsubscribe news :0]");
    }
}

/// A Celery worker stores and announces a task's result in one transaction.
#[test]
fn celery_result_is_stored_and_announced_on_another_node() {
    let database = TestDatabase::create();
    let nodes = [database.start_node(&LISTEN), database.start_node(&LISTEN)];
    let [mut worker, mut subscriber] = nodes.each_ref().map(RespClient::connect);
    let task = "celery-task-meta-1";
    assert_eq!(subscriber.query(&format!("SUBSCRIBE {task}")), format!("[subscribe {task} :1]"));
    assert_eq!(
        worker.query(&format!("MULTI; SETEX {task} 86400 done; PUBLISH {task} done; EXEC")),
        "+OK; +QUEUED; +QUEUED; [+OK :0]"
    );
    assert_eq!(subscriber.next(), format!("[message {task} done]"));
    assert_eq!(RespClient::connect(&nodes[1]).query(&format!("GET {task}")), "done");
}

/// Some clients subscribe when they connect, so `SUBSCRIBE` must succeed even without the feed.
#[test]
fn publish_fails_and_subscribe_is_accepted_while_the_feed_is_off() {
    let database = TestDatabase::create();
    database.turn_changes("off");
    let server = database.start_node(&LISTEN);
    let [mut publisher, mut subscriber] = [(); 2].map(|()| RespClient::connect(&server));
    assert_eq!(subscriber.query("SUBSCRIBE news; PING"), "[subscribe news :1]; [pong ]");
    let rejected = publisher.query("PUBLISH news lost");
    assert_starts_with(&rejected, "-ERR ");
    assert!(rejected.contains("--changes on"), "{rejected}");

    database.turn_changes("on");
    eventually("PUBLISH succeeds", || publisher.query("PUBLISH other x") == ":0");
    let mut subscriber = RespClient::connect(&server);
    assert_eq!(subscriber.query("SUBSCRIBE later"), "[subscribe later :1]");
    assert_eq!(publisher.query("PUBLISH later hello"), ":1");
    assert_eq!(subscriber.next(), "[message later hello]");
}
