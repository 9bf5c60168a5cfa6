//! A consumer gets a backlog of any size in pieces, and a failure never looks like an empty queue.

use tempfile::TempDir;

use crate::{
    redis_protocol::access::{authenticate, run_token_command, start_with_root_token},
    support::{
        backend::{Backend, test_each_backend},
        collections::succeed,
        resp_client::{LISTEN, RespClient, WireReply, assert_starts_with, split_command, start},
    },
};

test_each_backend!(backlog_larger_than_the_memory_budget_is_drained);

/// Each backlog is larger than the memory for replies. The last has a huge element after small ones.
const BACKLOGS: [&[(usize, usize)]; 3] =
    [&[(1_300, 20_000)], &[(33, 800_000)], &[(3, 500_000), (3, 10_000_000)]];

/// Collects the numbers with which the elements in a reply start.
fn numbers(reply: &WireReply, found: &mut Vec<usize>) {
    match reply {
        WireReply::List(_, items) => items.iter().for_each(|item| numbers(item, found)),
        WireReply::Bulk(bytes) if bytes.ends_with(b"_") => {
            let digits = bytes.split(|byte| *byte == b'_').next().expect("a number");
            found.push(String::from_utf8_lossy(digits).parse().expect("a number"));
        }
        _ => {}
    }
}

fn backlog_larger_than_the_memory_budget_is_drained(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &["--memory-mb", "128"]].concat());
    let mut wire = RespClient::connect(&server);
    // `#` is the number of the element to add, or of the last one that was received.
    let cases: [(&str, &str, &[&str]); 3] = [
        (
            "XADD s # f",
            "XREAD STREAMS s 0",
            &[
                "XREAD BLOCK 1000 STREAMS s #",
                "XREAD COUNT 9999 BLOCK 1000 STREAMS s #",
                "XREADGROUP GROUP a c BLOCK 1000 STREAMS s >",
                "XREADGROUP GROUP b c COUNT 9999 NOACK STREAMS s >",
                "XREADGROUP GROUP a c STREAMS s #",
                "XAUTOCLAIM s a other 0 (# COUNT 9999",
            ],
        ),
        ("LPUSH l", "RPOP l 9999", &["BLMPOP 1 1 l RIGHT COUNT 9999"]),
        ("ZADD z #", "ZRANGE z 0 -1", &["BZMPOP 1 1 z MIN COUNT 9999"]),
    ];
    for backlog in BACKLOGS {
        succeed(&mut wire, "DEL s; XGROUP CREATE s a 0 MKSTREAM; XGROUP CREATE s b 0");
        let sizes = Vec::from_iter(backlog.iter().flat_map(|(count, size)| vec![*size; *count]));
        for (add, read_all, reads) in cases {
            let adds = Vec::from_iter(sizes.iter().zip(1..).map(|(size, number)| {
                let mut command = split_command(&add.replace('#', &number.to_string()));
                command.push(format!("{number}{}", "_".repeat(*size)).into());
                command
            }));
            let replies = wire.pipeline(&adds).expect("replies");
            assert_eq!(
                replies.iter().find(|reply| matches!(reply, WireReply::Line('-', _))),
                None,
                "{add}"
            );
            for read in reads {
                if Some(read) == reads.last() {
                    assert_starts_with(&wire.query(read_all), "-ERR the reply is too large");
                }
                let mut found = Vec::new();
                while found.len() < sizes.len() {
                    let before = found.len();
                    let command = split_command(&read.replace('#', &before.to_string()));
                    let reply = wire.pipeline(&[command]).expect("a reply").remove(0);
                    numbers(&reply, &mut found);
                    assert!(found.len() > before, "{read} of {backlog:?} after {before}: {reply}");
                }
                assert!(found.into_iter().eq(1..=sizes.len()), "{read} of {backlog:?}");
            }
        }
    }
}

#[test]
fn blocking_command_whose_attempts_fail_does_not_reply_with_null() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let token = run_token_command(&server, "create slow --rights read,write --rate 1");
    let mut root = authenticate(&server, "first-secret");
    succeed(&mut root, "XGROUP CREATE s g 0 MKSTREAM");
    let mut failures = 0;
    for command in [
        "BLPOP l 0.01",
        "BRPOP l 0.01",
        "BLMOVE l m LEFT LEFT 0.01",
        "BRPOPLPUSH l m 0.01",
        "BLMPOP 0.01 1 l LEFT",
        "BZPOPMIN z 0.01",
        "BZPOPMAX z 0.01",
        "BZMPOP 0.01 1 z MIN",
        "XREAD BLOCK 10 STREAMS s 0",
        "XREADGROUP GROUP g c BLOCK 10 STREAMS s >",
    ] {
        succeed(&mut root, "RPUSH l job; ZADD z 1 job; XADD s * f job");
        let mut limited = authenticate(&server, &token);
        while limited.query("PING") == "+PONG" {}
        match limited.pipeline(&[split_command(command)]) {
            Ok(replies) => {
                assert!(replies[0].to_string().contains("job"), "{command}: {replies:?}")
            }
            Err(_) => failures += 1,
        }
    }
    assert!(failures > 0);
}

#[test]
fn long_backlog_does_not_starve_another_stream() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "XGROUP CREATE a g 0 MKSTREAM; XGROUP CREATE b g 0 MKSTREAM; XADD b 1 f 0_");
    let adds = (1..=20_000).map(|number| format!("XADD a {number} f {number}_"));
    succeed(&mut wire, &Vec::from_iter(adds).join("; "));
    let mut read = || {
        let (command, mut found) =
            (split_command("XREADGROUP GROUP g c STREAMS a b > >"), Vec::new());
        numbers(&wire.pipeline(&[command]).expect("a reply")[0], &mut found);
        Some(found).filter(|found| !found.is_empty())
    };
    let mut found = read().expect("entries");
    assert!(found.len() < 20_000 && found.pop() == Some(0));
    found.extend(std::iter::from_fn(read).flatten());
    assert!(found.into_iter().eq(1..=20_000));
    assert_starts_with(&wire.query("XPENDING a g"), "[:20000 1-0 20000-0 ");
}

#[test]
fn no_stream_is_left_out_and_a_transaction_gets_everything() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    let value = format!("1{}", "_".repeat(1_000_000));
    for key in 0..14 {
        succeed(
            &mut wire,
            &format!("XADD {key} 1 f {value}; XGROUP CREATE {key} g 0; XADD s * f {value}"),
        );
    }
    succeed(&mut wire, "XGROUP CREATE s g 0; XGROUP CREATE s h 0");
    let streams =
        |id: &str| (0..14).map(|key| format!(" {key}")).collect::<String>() + &id.repeat(14);
    for read in [
        format!("XREAD BLOCK 1 STREAMS{}", streams(" 0")),
        format!("XREADGROUP GROUP g c COUNT 1 STREAMS{}", streams(" >")),
        format!("XREADGROUP GROUP g c STREAMS{}", streams(" 0")),
        "MULTI; XREADGROUP GROUP g c STREAMS s >; EXEC".into(),
    ] {
        assert_eq!(wire.query(&read).matches("[f 1_").count(), 14, "{read}");
    }
    let script = "redis.call('XTRIM', 's', 'MAXLEN', 4) \
        return #redis.call('XREADGROUP', 'GROUP', 'h', 'c', 'STREAMS', 's', '>')[1][2]";
    assert_eq!(wire.eval(script), ":4");
}
