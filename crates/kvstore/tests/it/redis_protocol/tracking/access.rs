//! An invalidation never names a key that its receiver may not read.

use tempfile::TempDir;

use super::caching_client::{CachingClient, EVERYTHING};
use crate::{
    redis_protocol::access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    support::resp_client::assert_starts_with,
};

#[test]
fn token_hears_only_of_its_own_keys_until_it_is_revoked() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let secret = run_token_command(&server, "create web --rights read --prefix a:");
    let mut admin = authenticate(&server, ROOT_TOKEN);

    let mut reader = CachingClient::start(authenticate(&server, &secret), "");
    let mut listener = CachingClient::start(authenticate(&server, &secret), "BCAST");
    assert_starts_with(&reader.try_query("MGET secret a:2").expect("a reply"), "-NOPERM");
    assert_starts_with(&reader.try_query("GET secret").expect("a reply"), "-NOPERM");
    reader.query("GET a:1");

    admin.query("MSET secret 1 a:1 1");
    run_token_command(&server, "create other --rights read");
    assert_eq!(reader.take_invalidated(&mut admin), ["a:1"]);
    assert_eq!(listener.wait_for("a:marker"), ["a:1"]);

    run_token_command(&server, "revoke web");
    admin.query("SET a:1 2");
    assert_eq!(reader.wire.read_to_end(), "");
    assert_eq!(listener.wire.read_to_end(), "");
}

#[test]
fn redirect_needs_the_same_token_and_a_later_token_sees_no_names() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let secret = run_token_command(&server, "create web --rights read --prefix a:");
    let mut admin = authenticate(&server, ROOT_TOKEN);

    // A token with a prefix may subscribe to the channel of the invalidations.
    let mut subscriber = authenticate(&server, &secret);
    let id = subscriber.query("CLIENT ID").replace(':', "");
    assert_starts_with(&subscriber.query("SUBSCRIBE __redis__:invalidate"), "[subscribe");
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    assert_starts_with(&admin.query(&redirect), "-ERR The client ID");
    assert_eq!(authenticate(&server, &secret).query(&redirect), "+OK");

    for options in ["", "BCAST"] {
        let mut client = CachingClient::start(authenticate(&server, ROOT_TOKEN), options);
        client.query(&format!("GET secret; AUTH {secret}"));
        admin.query("SET secret 1");
        assert_eq!(client.wait_for(EVERYTHING), [""; 0], "{options}");
    }

    let secret = run_token_command(&server, "create writer --rights write");
    assert_starts_with(&authenticate(&server, &secret).query("CLIENT TRACKING ON"), "-NOPERM");
}
