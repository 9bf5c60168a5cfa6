//! Publish and subscribe on one node.

use std::thread;

use super::wire::{TOO_LONG, Wire, encode, script, start, words};

#[test]
fn subscribers_get_what_is_published_after_they_came_in_its_order() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut by_name, mut by_pattern) =
        (Wire::to(&server), Wire::to(&server), Wire::to(&server));
    assert_eq!(publisher.ask("PUBLISH a:b early"), ":0");
    assert_eq!(by_name.ask("SUBSCRIBE a:b"), "[subscribe a:b :1]");
    assert!(by_pattern.ask("HELLO 3; PSUBSCRIBE a*; GET k").ends_with("[psubscribe a* :1]; nil"));
    assert_eq!(
        publisher.ask("PUBSUB CHANNELS; PUBSUB NUMSUB a:b c; PUBSUB NUMPAT"),
        "[a:b]; [a:b :1 c :0]; :1"
    );
    publisher.ask("MULTI; PUBLISH a:b discarded; DISCARD");
    publisher.eval("redis.call('PUBLISH', 'a:b', 'undone') error('stop')");
    let messages: Vec<_> = (0..300).map(|number| words(&format!("PUBLISH a:b {number}"))).collect();
    assert!(
        publisher
            .pipeline(&messages)
            .expect("replies")
            .iter()
            .all(|reply| reply.to_string() == ":2")
    );
    for number in 0..300 {
        assert_eq!(
            (by_name.next(), by_pattern.next()),
            (format!("[message a:b {number}]"), format!("[pmessage a* a:b {number}]"))
        );
    }
    assert_eq!(publisher.ask("KEYS *; DBSIZE"), "[]; :0", "messages are no keys");
    server.stop();
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_others_get_everything() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut reading, mut stalled) =
        (Wire::to(&server), Wire::to(&server), Wire::to(&server));
    reading.ask("SUBSCRIBE c");
    stalled.ask("SUBSCRIBE c");
    let message = vec![b'm'; 1 << 20];
    for _ in 0..40 {
        publisher.call(&[b"PUBLISH", b"c", &message]);
        assert_eq!(reading.next().len(), message.len() + "[message c ]".len());
    }
    assert!(stalled.rest().len() < 40 << 20);
}

#[test]
fn an_acknowledged_message_arrives_before_the_reply_to_ping_or_unsubscribe() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut subscriber) = (Wire::to(&server), Wire::to(&server));
    for round in 0..200 {
        assert_eq!(subscriber.ask("SUBSCRIBE c"), "[subscribe c :1]");
        for (command, reply) in [("PING", "[pong ]"), ("UNSUBSCRIBE", "[unsubscribe c :0]")] {
            assert_eq!(publisher.ask(&format!("PUBLISH c {round}")), ":1");
            assert_eq!(subscriber.ask(command), format!("[message c {round}]"));
            assert_eq!(subscriber.next(), reply);
        }
    }
}

/// `PUBLISH` counts the subscribers before its message is committed, so an `UNSUBSCRIBE` can arrive in between.
#[test]
fn a_subscriber_receives_every_message_that_counted_it() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut subscriber) = (Wire::to(&server), Wire::to(&server));
    let mut received = Vec::new();
    let counted: Vec<_> = thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            (0..1_000)
                .filter(|number| publisher.ask(&format!("PUBLISH c {number}")) == ":1")
                .collect()
        });
        while !publishing.is_finished() {
            assert_eq!(
                subscriber.ask("SUBSCRIBE c"),
                "[subscribe c :1]",
                "a message arrived after the confirmation"
            );
            subscriber.send(b"UNSUBSCRIBE c\r\n").expect("sent");
            received.extend(
                std::iter::repeat_with(|| subscriber.next())
                    .take_while(|reply| reply != "[unsubscribe c :0]"),
            );
        }
        publishing.join().expect("the publisher")
    });
    let lost: Vec<_> = counted
        .iter()
        .filter(|number| !received.contains(&format!("[message c {number}]")))
        .collect();
    assert!(
        !counted.is_empty() && lost.is_empty(),
        "{} of {} messages were lost",
        lost.len(),
        counted.len()
    );
}

#[test]
fn a_large_batch_of_messages_reaches_a_subscriber_that_reads() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut subscriber) = (Wire::to(&server), Wire::to(&server));
    subscriber.ask("SUBSCRIBE c");
    let payload = "m".repeat(100_000);
    publisher
        .send(&encode(
            &[
                vec![words("MULTI")],
                vec![words(&format!("PUBLISH c {payload}")); 200],
                vec![words("EXEC")],
            ]
            .concat(),
        ))
        .expect("sent");
    for _ in 0..200 {
        assert!(subscriber.next() == format!("[message c {payload}]"));
    }
}

/// Matching these patterns against the channel takes many seconds.
#[test]
fn matching_many_long_patterns_stops_at_the_deadline_and_delays_no_other_client() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut subscriber, mut other) =
        (Wire::to(&server), Wire::to(&server), Wire::to(&server));
    let patterns: String = (0..10_000).map(|number| format!(" *[{number:01000}]")).collect();
    subscriber.ask(&format!("PSUBSCRIBE{patterns}"));
    let publish = format!("for i = 1, 100 do redis.call('PUBLISH', '{}', 1) end", "🔑".repeat(242));
    publisher.send(&encode(&[script(&publish, &[])])).expect("sent");
    for _ in 0..20 {
        assert_eq!(other.ask("PUBSUB NUMPAT"), ":10000");
    }
    assert!(!publisher.has_reply(), "the other client was served only after the script had ended");
    assert_eq!(publisher.next(), TOO_LONG);
}
