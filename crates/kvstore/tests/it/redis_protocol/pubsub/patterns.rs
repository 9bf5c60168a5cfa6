//! Tests which patterns get keyspace notifications.

use crate::support::{
    deployments::test_each_deployment, resp_client::RespClient, running::ServerProcess,
};

test_each_deployment!(every_matching_pattern_gets_events_once_a_client_has_asked_for_them);

const PATTERNS: [&str; 5] = ["*:expired", "*", "_*expired", "?_keyevent@0__:*", "[_]_key*"];

fn subscribe(server: &ServerProcess, pattern: &str) -> RespClient {
    let mut subscriber = RespClient::connect(server);
    assert_eq!(
        subscriber.query(&format!("PSUBSCRIBE {pattern}")),
        format!("[psubscribe {pattern} :1]")
    );
    subscriber
}

fn every_matching_pattern_gets_events_once_a_client_has_asked_for_them(
    first: &ServerProcess,
    second: &ServerProcess,
) {
    let mut wire = RespClient::connect(first);
    let mut earlier = PATTERNS.map(|pattern| subscribe(second, pattern));

    // Until then, a pattern gets only messages, as on Redis.
    let mut named = subscribe(second, "__keyevent@0__:set");
    wire.query("SET unreported 1");
    assert_eq!(named.next(), "[pmessage __keyevent@0__:set __keyevent@0__:set unreported]");
    wire.query("PUBLISH news 1");
    assert_eq!(earlier[1].next(), "[pmessage * news 1]");

    assert_eq!(wire.query("CONFIG SET notify-keyspace-events Ex"), "+OK");
    let later = PATTERNS.map(|pattern| subscribe(first, pattern));
    wire.query("SET session 1 PX 1");
    for (mut subscriber, pattern) in earlier.into_iter().chain(later).zip(PATTERNS.repeat(2)) {
        assert_eq!(
            subscriber.next(),
            format!("[pmessage {pattern} __keyevent@0__:expired session]")
        );
    }
}
