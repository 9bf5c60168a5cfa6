//! Tests large hashes, many commands on one hash, the JSON types of fields, and string commands on
//! hashes.

use crate::support::{
    collections::{add, succeed},
    resp_client::{CommandArgs, RespClient, assert_starts_with, encode, split_command, start},
    running::expect_exit,
};

fn transaction(commands: impl Iterator<Item = String>) -> Vec<CommandArgs> {
    ["MULTI".to_owned()]
        .into_iter()
        .chain(commands)
        .chain(["EXEC".to_owned()])
        .map(|line| split_command(&line))
        .collect()
}

/// If each command parsed and serialized the whole hash, the transaction would exceed its time
/// limit many times over.
#[test]
fn thousands_of_commands_on_one_hash_fit_into_a_transaction() {
    let (server, _dir) = start(&[]);
    let (mut wire, value) = (RespClient::connect(&server), "v".repeat(300));
    let steps = |number| {
        [format!("HSET h field:{number} {value}"), "EXPIRE h 9000".into(), "INCR count".into()]
    };
    assert_starts_with(
        &wire
            .pipeline(&transaction((0..9_000).flat_map(steps)))
            .expect("replies")
            .pop()
            .expect("EXEC")
            .to_string(),
        "[:1 :1 :1 :1",
    );
    assert_eq!(wire.query("HLEN h; HSTRLEN h field:8999; PERSIST h"), ":9000; :300; :1");
    assert_eq!(
        wire.eval(
            "for i = 0, 8999 do redis.call('HDEL', 'h', 'field:' .. i) end return \
             redis.call('EXISTS', 'h')"
        ),
        ":0"
    );
}

#[test]
fn a_failed_command_or_script_undoes_only_its_own_changes_to_a_hash() {
    let (server, _dir) = start(&["--max-value-bytes", "5000"]);
    let mut wire = RespClient::connect(&server);
    let (padding, too_large) = ("p".repeat(1_000), "x".repeat(4_000));
    assert_eq!(wire.query(&format!("HSET h padding {padding}")), ":1");
    wire.query(
        "MULTI; HSET h a 1; EVAL redis.call('HSET','h','a',2,'b',2)error() 1 h; HINCRBY h a 10; \
         INCR h; HSET h c 3; EXEC",
    );
    let replies = wire.query(&format!("HSET h d 4; HSET h e {too_large}; HSET h f 6"));
    assert!(
        replies.starts_with(":1; -ERR the value has") && replies.ends_with("; :1"),
        "{replies}"
    );
    assert_eq!(wire.query("HDEL h padding; GET h"), r#":1; {"a":"11","c":"3","d":"4","f":"6"}"#);
    let replies = wire
        .query(&format!("HSET h padding {padding}; HSET h g 7; PEXPIRE h 0; HSET h new 1; GET h"));
    assert_eq!(replies, r#":1; :1; :1; :1; {"new":"1"}"#);
}

#[test]
fn increments_keep_the_json_type_of_a_field() {
    let (server, _dir) = start(&[]);
    let document = r#"{"visits": 1, "price": 1.5, "huge": 1, "text": "1"}"#;
    expect_exit(
        &server.client(&["put", "h", "--content-type", "application/json", document], b""),
        0,
    );
    let mut wire = RespClient::connect(&server);
    wire.query(
        "HINCRBY h visits 2; HINCRBYFLOAT h price 0.25; HINCRBYFLOAT h huge 1e200; HINCRBY h text \
         1; HINCRBY h new 1",
    );
    assert_eq!(
        wire.query("TYPE h; GET h"),
        r#"+hash; {"visits":3,"price":1.75,"huge":1e200,"text":"2","new":"1"}"#
    );
}

#[test]
fn of_the_string_commands_only_get_reads_a_hash() {
    const REFUSED: &str = "GETDEL h; GETSET h 1; SET h 1 GET; SET h 1 NX GET; GETEX h; \
        GETEX h PX 1; STRLEN h; GETRANGE h 0 -1; SUBSTR h 0 -1; APPEND h 1; SETRANGE h 0 1; INCR h; \
        INCRBYFLOAT h 1; GETBIT h 0; SETBIT h 0 1; BITCOUNT h; BITPOS h 1; BITOP NOT other h; \
        BITFIELD_RO h GET u8 0; PFADD h a; PFCOUNT h";
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SET text {}; RPUSH names h");

    for (create, is_readable) in [
        (add("hash", "h", 0..2), true),
        (add("hash", "h", 0..2_000), true),
        ("HSETEX h EX 9000 FIELDS 1 f 1".into(), false),
    ] {
        succeed(&mut wire, &format!("DEL h; {create}"));
        let before = wire.query("HGETALL h; TTL h");

        for command in REFUSED.split("; ") {
            let reply = wire.query(command);
            assert!(reply.starts_with("-WRONGTYPE"), "{command}: {reply:.80}");
        }
        assert_starts_with(&wire.query("LCS h text"), "-ERR The specified keys must contain");
        assert_eq!(wire.query("MGET text h; SORT names BY nosort GET *"), "[{} nil]; [nil]");

        assert_eq!(wire.query("GET h").starts_with('{'), is_readable);
        assert_eq!(wire.query("HGETALL h; TTL h"), before);
    }
}

/// Each of these pipelines would block an async worker thread for minutes if the server did not
/// move the work to another thread.
#[test]
fn reads_of_a_large_hash_do_not_delay_other_connections() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for part in 0..20 {
        let fields: String = (0..5_000).map(|number| format!(" {part}:{number:0100} v")).collect();
        assert_eq!(wire.query(&format!("HSET h{fields}")), ":5000");
    }
    assert_eq!(wire.query(&vec!["HLEN h"; 1_000].join("; ")), vec![":100000"; 1_000].join("; "));
    assert_eq!(wire.query(&format!("HSET long {} v", "a".repeat(1_000_000))), ":1");
    let slow_scan =
        encode(&[split_command(&format!("HSCAN long 0 MATCH *[{}a]x", "b".repeat(1_000)))])
            .repeat(50);
    let workers = std::thread::available_parallelism().expect("the number of cores").get().min(16);
    let mut scanning: Vec<RespClient> =
        (0..workers).map(|_| RespClient::connect(&server)).collect();
    scanning.iter_mut().for_each(|wire| wire.send(&slow_scan).expect("sent"));
    for _ in 0..20 {
        assert_eq!(wire.query("PING"), "+PONG");
        assert_starts_with(&server.http_get("/livez"), "HTTP/1.1 200");
    }
    assert!(
        scanning.iter_mut().all(|wire| !wire.has_reply()),
        "the other connections were served only after the scans"
    );
}
