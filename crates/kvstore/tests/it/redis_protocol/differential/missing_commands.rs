//! Derives the manual's list of missing commands from the commands of a real Redis.

use std::collections::BTreeSet;

use kvstore_resp::supports_command;
use kvstore_testkit::RedisServer;

use crate::support::{
    collections::items,
    resp_client::{RespClient, WireReply},
};

const REFERENCE: &str = include_str!("../../../../../../docs/reference/redis.md");

/// The major and minor version of Redis that the list covers.
const VERSION: [u32; 2] = [7, 4];

/// The command table has this command only to reply that cluster mode is disabled.
const DISABLED_COMMAND: &str = "cluster";

#[test]
fn reference_opens_with_the_commands_that_kvstore_lacks() {
    let redis = RedisServer::start_version_8(&[]).expect("Redis");
    let mut wire = RespClient::connect_to_port(redis.port());

    let mut missing = BTreeSet::new();
    for name in items(wire.call(&[b"COMMAND", b"LIST"])) {
        let name = name.to_string();
        // Redis writes a subcommand as `client|pause`. It is not listed if its command is missing.
        let is_listed = match name.split_once('|') {
            Some((command, _)) => is_supported(command) && !is_supported(&name),
            None => !is_supported(&name),
        };
        if is_listed && is_in_version(&mut wire, &name) {
            missing.insert(name.replace('|', " ").to_uppercase());
        }
    }

    let documented = documented_commands();
    let omitted: Vec<_> = missing.difference(&documented).collect();
    let outdated: Vec<_> = documented.difference(&missing).collect();
    assert!(
        omitted.is_empty() && outdated.is_empty(),
        "in docs/reference/redis.md, add {omitted:?} to the missing commands, and remove {outdated:?}"
    );
}

fn is_supported(name: &str) -> bool {
    name != DISABLED_COMMAND && supports_command(name)
}

/// Returns whether `VERSION` had the command without any modules.
fn is_in_version(wire: &mut RespClient, name: &str) -> bool {
    let mut reply = items(wire.call(&[b"COMMAND", b"DOCS", name.as_bytes()]));
    let fields = items(reply.pop().expect("the command's documentation"));
    if field(&fields, "group") == "module" {
        return false;
    }

    let since = field(&fields, "since");
    let numbers = since.split('.').take(2).map(|number| number.parse().expect("a number"));
    numbers.collect::<Vec<u32>>().as_slice() <= VERSION.as_slice()
}

fn field(fields: &[WireReply], name: &str) -> String {
    let (pairs, _) = fields.as_chunks();
    let [_, value] = pairs.iter().find(|[key, _]| key.to_string() == name).expect(name);
    value.to_string()
}

/// Returns the names in the last column of the table in the reference's first section.
fn documented_commands() -> BTreeSet<String> {
    let section = REFERENCE.split("\n## ").nth(1).expect("a section");
    assert!(section.starts_with("Missing commands"), "{section:.40}");

    let cells = section.lines().filter_map(|row| row.strip_suffix('|')?.rsplit('|').next());
    let quoted = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    quoted.map(str::to_owned).collect()
}
