//! Tests listings of very many keys, and listings whose client disconnects.

use crate::support::resp_client::{RespClient, WireReply, encode, split_command, start};

#[test]
fn keys_command_is_limited_by_total_name_size_not_key_count() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.fill((0..340_000).map(|number| format!("key:{number:08}")));
    assert!(
        matches!(wire.call(&[b"KEYS", b"*"]), WireReply::List(_, names) if names.len() == 340_000),
        "4 MB of names are below the limit"
    );
}

/// The server cannot distinguish a disconnected client from one that has closed only its sending
/// side. The test uses the latter, which can still read the reply.
#[test]
fn a_long_listing_stops_when_its_client_disconnects_and_a_short_one_finishes() {
    let (server, _dir) = start(&[]);
    RespClient::connect(&server)
        .fill((0..40_000).map(|number| format!("{}{number}", "🔑".repeat(250))));
    let reply_after_closing = |command: &str| {
        let mut wire = RespClient::connect(&server);
        wire.send(&encode(&[split_command(command)])).expect("sent");
        wire.finish_sending();
        wire.read_to_end()
    };
    assert_eq!(reply_after_closing("KEYS other:*"), "*0\r\n");
    let slow_pattern = format!("*[{}]", "b".repeat(1_020));
    assert_eq!(
        reply_after_closing(&format!("KEYS {slow_pattern}")),
        "-ERR the command was stopped because the client closed the connection\r\n"
    );
}
