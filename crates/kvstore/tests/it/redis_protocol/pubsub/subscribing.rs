//! A subscription starts when the server reads it, even if earlier messages are still on their way.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::{http, with_workers},
    resp_client::{LISTEN, RespClient, encode, script, start},
    running::eventually,
};

test_each_backend!(
    subscription_does_not_wait_for_a_delivery_that_lags,
    subscription_does_not_wait_for_earlier_replies,
    messages_arrive_once_and_between_their_confirmations,
);

fn subscription_does_not_wait_for_a_delivery_that_lags(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let [mut slow, mut observer, mut subscriber] = [(); 3].map(|()| RespClient::connect(&server));
    // Matching these patterns against these channels would keep the delivery busy for minutes.
    let patterns: String = (0..1_000).map(|number| format!(" *[{number:01000}]")).collect();
    slow.query(&format!("PSUBSCRIBE{patterns}"));
    observer.query("SUBSCRIBE news");
    let item = |number| json!({"key": format!("pubsub:{}:{number}", "🔑".repeat(240)), "value": 1});
    http(
        &server,
        "POST",
        "kv/batch/",
        &json!({"items": Vec::from_iter((0..900).map(item))}).to_string(),
    );
    http(&server, "PUT", "kv/pubsub:news:1/", r#"{"value": "early"}"#);
    assert_eq!(subscriber.query("SUBSCRIBE news"), "[subscribe news :1]");
    assert!(!observer.has_reply(), "the subscription waited for the earlier messages");
    http(&server, "PUT", "kv/pubsub:news:1/", r#"{"value": "late"}"#);
    drop(slow);
    assert_eq!(subscriber.next(), "[message news late]");
    assert_eq!(observer.next(), "[message news early]");
}

/// The `UNSUBSCRIBE` cannot be confirmed, because a running script has counted it as a receiver.
fn subscription_does_not_wait_for_earlier_replies(backend: Backend) {
    const PUBLISH_AND_WAIT: &str = "local count = redis.call('PUBLISH', 'old', 'owed') \
        while redis.call('PUBSUB', 'NUMSUB', 'go')[2] == 0 do end return count";
    let (server, _storage) = backend.start(&LISTEN);
    for (kind, pattern) in [("", ""), ("s", ""), ("p", " _")] {
        let message = |name: &str, text| {
            format!("[{kind}message{} {name} {text}]", pattern.replace('_', name))
        };
        let publish = if kind == "s" { "SPUBLISH" } else { "PUBLISH" };
        let source = PUBLISH_AND_WAIT.replace("PUBLISH", publish);
        eventually("the script starts before the UNSUBSCRIBE", || {
            let [mut slow, mut other, mut subscriber] =
                [(); 3].map(|()| RespClient::connect(&server));
            subscriber.query(&format!("{kind}subscribe old"));
            slow.send(&encode(&[script(&source, &[])])).expect("sent");
            (0..5).for_each(|_| drop(other.query("INCR n")));
            let commands = format!("{kind}unsubscribe old\r\nPING\r\n{kind}subscribe new\r\n");
            subscriber.send(commands.as_bytes()).expect("sent");
            eventually("the subscription starts", || {
                other.query(&format!("{publish} new first")) == ":1"
            });
            other.query("SUBSCRIBE go");
            let count = slow.next();
            assert!(count.starts_with(':'), "{count}");
            if count == ":1" {
                let expected = [
                    message("old", "owed"),
                    format!("[{kind}unsubscribe old :0]"),
                    "+PONG".into(),
                    format!("[{kind}subscribe new :1]"),
                    message("new", "first"),
                ];
                assert_eq!([(); 5].map(|()| subscriber.next()), expected);
            }
            other.query("UNSUBSCRIBE go");
            subscriber.finish_sending();
            subscriber.read_to_end();
            count == ":1"
        });
    }
}

/// A client changes its subscriptions in random pipelines, while each channel carries a count.
fn messages_arrive_once_and_between_their_confirmations(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut counted = [const { Vec::new() }; 3];
    let mut received = [const { Vec::new() }; 3];
    let total_counted = &AtomicUsize::new(0);
    let publishers = counted.iter_mut().enumerate().map(|(channel, counted)| {
        let (mut wire, mut number) = (RespClient::connect(&server), 0);
        move || {
            number += 1;
            if wire.query(&format!("PUBLISH {channel} {number}")) != ":0" {
                counted.push(number);
                total_counted.fetch_add(1, Relaxed);
            }
        }
    });
    with_workers(publishers, || {
        let (mut wire, mut random) = (RespClient::connect(&server), StdRng::seed_from_u64(1));
        let mut confirmed = std::collections::BTreeSet::new();
        for round in (0..150).rev() {
            let commands = Vec::from_iter((0..3).map(|channel| match round {
                0 => ("unsubscribe", channel),
                _ => (
                    if random.random() { "subscribe" } else { "unsubscribe" },
                    random.random_range(0..3),
                ),
            }));
            for (command, channel) in &commands {
                wire.send(format!("{command} {channel}\r\n").as_bytes()).expect("sent");
            }
            for (command, channel) in commands {
                let mut reply = wire.next();
                while let Some((from, number)) =
                    reply.strip_prefix("[message ").and_then(|rest| rest.split_once(' '))
                {
                    let from: usize = from.parse().expect("a channel");
                    assert!(confirmed.contains(&from), "{reply} is outside its subscription");
                    let number: u32 = number.trim_end_matches(']').parse().expect("a number");
                    received.get_mut(from).expect("a channel").push(number);
                    reply = wire.next();
                }
                let _ = if command == "subscribe" {
                    confirmed.insert(channel)
                } else {
                    confirmed.remove(&channel)
                };
                assert_eq!(reply, format!("[{command} {channel} :{}]", confirmed.len()));
            }

            // Each message is a commit, so all rounds could otherwise end during one slow sync.
            if round % 10 == 0 && !confirmed.is_empty() {
                let before = total_counted.load(Relaxed);
                eventually("a publisher counts the client", || {
                    total_counted.load(Relaxed) > before
                });
            }
        }
    });
    assert!(counted.iter().any(|numbers| !numbers.is_empty()));
    for (counted, received) in counted.iter().zip(&received) {
        assert!(received.is_sorted_by(|a, b| a < b), "{received:?}");
        assert_eq!(
            counted.iter().find(|number| !received.contains(number)),
            None,
            "a message was lost"
        );
    }
}

#[test]
fn confirmations_arrive_in_every_reply_mode_and_after_a_half_close() {
    let (server, _dir) = start(&[]);
    for version in [2, 3] {
        for mode in ["OFF", "SKIP"] {
            for kind in ["", "p", "s"] {
                let mut wire = RespClient::connect(&server);
                wire.query(&format!("HELLO {version}"));
                let commands = format!(
                    "CLIENT REPLY {mode}\r\n{kind}subscribe a b\r\n{kind}unsubscribe a\r\n"
                );
                wire.send(commands.as_bytes()).expect("sent");
                wire.finish_sending();
                for expected in ["subscribe a :1", "subscribe b :2", "unsubscribe a :1"] {
                    assert_eq!(wire.next(), format!("[{kind}{expected}]"), "{commands}");
                }
            }
        }
    }
}
