//! Publish and subscribe on one node.

use super::wire::{Wire, start, words};

#[test]
fn subscribers_get_what_is_published_after_they_came_in_its_order() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut by_name, mut by_pattern) = (Wire::to(&server), Wire::to(&server), Wire::to(&server));
    assert_eq!(publisher.ask("PUBLISH a:b early"), ":0");
    assert_eq!(by_name.ask("SUBSCRIBE a:b"), "[subscribe a:b :1]");
    assert!(by_pattern.ask("HELLO 3; PSUBSCRIBE a*; GET k").ends_with("[psubscribe a* :1]; nil"));
    assert_eq!(publisher.ask("PUBSUB CHANNELS; PUBSUB NUMSUB a:b c; PUBSUB NUMPAT"), "[a:b]; [a:b :1 c :0]; :1");
    publisher.ask("MULTI; PUBLISH a:b discarded; DISCARD");
    publisher.eval("redis.call('PUBLISH', 'a:b', 'undone') error('stop')");
    let messages: Vec<_> = (0..300).map(|number| words(&format!("PUBLISH a:b {number}"))).collect();
    assert!(publisher.pipeline(&messages).expect("replies").iter().all(|reply| reply.to_string() == ":2"));
    for number in 0..300 {
        assert_eq!((by_name.next(), by_pattern.next()), (format!("[message a:b {number}]"), format!("[pmessage a* a:b {number}]")));
    }
    assert_eq!(publisher.ask("KEYS *; DBSIZE"), "[]; :0", "messages are no keys");
    server.stop();
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_others_get_everything() {
    let (server, _dir) = start(&[]);
    let (mut publisher, mut reading, mut stalled) = (Wire::to(&server), Wire::to(&server), Wire::to(&server));
    reading.ask("SUBSCRIBE c");
    stalled.ask("SUBSCRIBE c");
    let message = vec![b'm'; 1 << 20];
    for _ in 0..40 {
        publisher.call(&[b"PUBLISH", b"c", &message]);
        assert_eq!(reading.next().len(), message.len() + "[message c ]".len());
    }
    assert!(stalled.rest().len() < 40 << 20);
}
