//! Tests publish/subscribe on a single node.

use std::{thread, time::Instant};

use crate::support::{
    backend::{Backend, test_each_backend},
    resp_client::{LISTEN, RespClient, TIMEOUT_ERROR, encode, script, split_command, start},
    running::{DEADLINE, PRODUCTION_LIMITS},
};

test_each_backend!(
    subscribers_receive_later_messages_in_order,
    stalled_subscriber_is_disconnected_and_others_miss_nothing,
    published_message_arrives_before_ping_or_unsubscribe_reply,
    every_subscriber_counted_by_publish_receives_the_message,
    a_large_batch_of_messages_reaches_a_subscriber_that_reads,
    shard_channels_have_their_own_reply_types_and_listings,
);

fn subscribers_receive_later_messages_in_order(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut publisher, mut by_name, mut by_pattern) =
        (RespClient::connect(&server), RespClient::connect(&server), RespClient::connect(&server));
    assert_eq!(publisher.query("PUBLISH a:b early"), ":0");
    assert_eq!(by_name.query("SUBSCRIBE a:b"), "[subscribe a:b :1]");
    assert!(by_pattern.query("HELLO 3; PSUBSCRIBE a*; GET k").ends_with("[psubscribe a* :1]; nil"));
    assert_eq!(
        publisher.query("PUBSUB CHANNELS; PUBSUB NUMSUB a:b c; PUBSUB NUMPAT"),
        "[a:b]; [a:b :1 c :0]; :1"
    );
    publisher.query("MULTI; PUBLISH a:b discarded; DISCARD");
    publisher.eval("redis.call('PUBLISH', 'a:b', 'undone') error('stop')");
    let messages: Vec<_> =
        (0..300).map(|number| split_command(&format!("PUBLISH a:b {number}"))).collect();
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
    assert_eq!(publisher.query("KEYS *; DBSIZE"), "[]; :0", "messages must not appear as keys");
    server.stop();
}

fn shard_channels_have_their_own_reply_types_and_listings(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let [mut publisher, mut sharded, mut plain] = [(); 3].map(|()| RespClient::connect(&server));
    assert_eq!(sharded.query("SSUBSCRIBE a"), "[ssubscribe a :1]");
    assert_eq!(plain.query("SUBSCRIBE b"), "[subscribe b :1]");
    assert_eq!(
        publisher.query(
            "PUBSUB SHARDCHANNELS; PUBSUB SHARDCHANNELS b*; PUBSUB CHANNELS; PUBSUB SHARDNUMSUB a b"
        ),
        "[a]; []; [b]; [a :1 b :0]"
    );
    assert_eq!(plain.query("PSUBSCRIBE a*"), "[psubscribe a* :2]");
    assert_eq!(publisher.query("SPUBLISH b 0; SPUBLISH a 1; PUBLISH a 2"), ":0; :1; :1");
    assert_eq!(publisher.query("SPUBLISH a 3"), ":1");
    assert_eq!(
        [sharded.next(), sharded.next(), plain.next()],
        ["[smessage a 1]", "[smessage a 3]", "[pmessage a* a 2]"]
    );
    assert_eq!(sharded.query("SUNSUBSCRIBE; GET k"), "[sunsubscribe a :0]; nil");
    assert_eq!(publisher.query("SPUBLISH a 4; PUBSUB SHARDCHANNELS"), ":0; []");
}

#[test]
fn subscription_to_an_event_that_is_never_sent_is_refused() {
    let (server, _storage) = Backend::Embedded.start(&LISTEN);
    for command in [
        "SUBSCRIBE __keyevent@0__:hset",
        "SUBSCRIBE news __keyevent@0__:set __keyevent@0__:expire",
        "SUBSCRIBE __keyevent@16__:set",
        "SUBSCRIBE __keyevent@*__:set",
        "PSUBSCRIBE __keyevent@*:z*",
        "PSUBSCRIBE __keyevent*:lpush",
    ] {
        let replies = RespClient::connect(&server).query(&format!("{command}; PING"));
        assert!(replies.contains("never sent") && replies.ends_with("+PONG"), "{replies}");
    }

    for command in [
        "SUBSCRIBE __keyevent@15__:expired",
        "SUBSCRIBE __keyevent@0__:evicted",
        "PSUBSCRIBE __keyevent@*",
        "PSUBSCRIBE __keyevent@[0-3]__:d?l",
        "PSUBSCRIBE __key*:hset",
    ] {
        let reply = RespClient::connect(&server).query(command);
        assert!(reply.ends_with(" :1]"), "{command}: {reply}");
    }
}

fn stalled_subscriber_is_disconnected_and_others_miss_nothing(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut publisher, mut reading, mut stalled) =
        (RespClient::connect(&server), RespClient::connect(&server), RespClient::connect(&server));
    reading.query("SUBSCRIBE c");
    stalled.query("SUBSCRIBE c");
    let message = vec![b'm'; 1 << 20];
    for _ in 0..40 {
        publisher.call(&[b"PUBLISH", b"c", &message]);
        assert_eq!(reading.next().len(), message.len() + "[message c ]".len());
    }
    assert!(stalled.read_to_end().len() < 40 << 20);
}

fn published_message_arrives_before_ping_or_unsubscribe_reply(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut publisher, mut subscriber) =
        (RespClient::connect(&server), RespClient::connect(&server));
    for round in 0..200 {
        assert_eq!(subscriber.query("SUBSCRIBE c"), "[subscribe c :1]");
        for (command, reply) in [("PING", "[pong ]"), ("UNSUBSCRIBE", "[unsubscribe c :0]")] {
            assert_eq!(publisher.query(&format!("PUBLISH c {round}")), ":1");
            assert_eq!(subscriber.query(command), format!("[message c {round}]"));
            assert_eq!(subscriber.next(), reply);
        }
    }
}

/// `PUBLISH` counts the subscribers before its message is committed, so an `UNSUBSCRIBE` can arrive
/// in between.
fn every_subscriber_counted_by_publish_receives_the_message(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut publisher, mut subscriber) =
        (RespClient::connect(&server), RespClient::connect(&server));
    let mut received = Vec::new();
    let counted: Vec<_> = thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            // `PUBLISH` returns 1 only if it runs between the `SUBSCRIBE` and the `UNSUBSCRIBE`
            // below.
            let (mut counted, mut number, started) = (Vec::new(), 0, Instant::now());
            while number < 1_000 || (counted.is_empty() && started.elapsed() < DEADLINE) {
                if publisher.query(&format!("PUBLISH c {number}")) == ":1" {
                    counted.push(number);
                }
                number += 1;
            }
            counted
        });
        while !publishing.is_finished() {
            assert_eq!(
                subscriber.query("SUBSCRIBE c"),
                "[subscribe c :1]",
                "a message arrived after the UNSUBSCRIBE confirmation"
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

fn a_large_batch_of_messages_reaches_a_subscriber_that_reads(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut publisher, mut subscriber) =
        (RespClient::connect(&server), RespClient::connect(&server));
    subscriber.query("SUBSCRIBE c");
    let payload = "m".repeat(100_000);
    publisher
        .send(&encode(
            &[
                vec![split_command("MULTI")],
                vec![split_command(&format!("PUBLISH c {payload}")); 200],
                vec![split_command("EXEC")],
            ]
            .concat(),
        ))
        .expect("sent");
    for _ in 0..200 {
        assert!(subscriber.next() == format!("[message c {payload}]"));
    }
}

/// A script publishes to a channel whose name must be matched against 10,000 long patterns. Without
/// a time limit, that would take many seconds.
#[test]
fn slow_pattern_matching_times_out_and_delays_no_other_client() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let (mut publisher, mut subscriber, mut other) =
        (RespClient::connect(&server), RespClient::connect(&server), RespClient::connect(&server));
    let patterns: String = (0..10_000).map(|number| format!(" *[{number:01000}]")).collect();
    subscriber.query(&format!("PSUBSCRIBE{patterns}"));
    let publish = format!("for i = 1, 100 do redis.call('PUBLISH', '{}', 1) end", "🔑".repeat(242));
    publisher.send(&encode(&[script(&publish, &[])])).expect("sent");
    for _ in 0..20 {
        assert_eq!(other.query("PUBSUB NUMPAT"), ":10000");
    }
    assert!(!publisher.has_reply(), "the other client was served only after the script had ended");
    assert_eq!(publisher.next(), TIMEOUT_ERROR);
}
