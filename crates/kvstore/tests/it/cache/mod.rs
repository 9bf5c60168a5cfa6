//! Tests the keys under `--cache-prefix`, which are evicted to stay within their space.

mod deployments;
mod failures;
mod hidden_entries;
mod settings;
pub(crate) mod volumes;
mod waiting;

use std::ops::Range;

use crate::support::{
    noise::noise,
    resp_client::{CommandArgs, RespClient},
    running::ServerProcess,
};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Scatters the keys, so that their order says nothing about their age.
fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}{:04}-{number}", number * 7_919 % 10_000)
}

fn set(key: &str, value: Vec<u8>) -> CommandArgs {
    vec![b"SET".to_vec(), key.into(), value]
}

/// Stores incompressible values in pipelines of about 256 KiB, all of which must succeed.
#[track_caller]
fn write(wire: &mut RespClient, prefix: &str, numbers: Range<usize>, bytes: usize) {
    let value = noise(numbers.start as u64, bytes + 256 * KIB);
    let numbers: Vec<usize> = numbers.collect();
    for numbers in numbers.chunks((256 * KIB / bytes).max(1)) {
        let values = value.chunks(bytes).map(<[u8]>::to_vec);
        let commands: Vec<_> = numbers
            .iter()
            .zip(values)
            .map(|(number, value)| set(&key(prefix, *number), value))
            .collect();
        for reply in wire.pipeline(&commands).expect("replies") {
            assert_eq!(reply.to_string(), "+OK");
        }
    }
}

/// Returns how many of the numbered keys exist.
fn count(wire: &mut RespClient, prefix: &str, numbers: Range<usize>) -> usize {
    let keys: Vec<String> = numbers.map(|number| key(prefix, number)).collect();
    let reply = wire.query(&format!("EXISTS {}", keys.join(" ")));
    reply.strip_prefix(':').and_then(|count| count.parse().ok()).expect(&reply)
}

fn metric(server: &ServerProcess, name: &str) -> usize {
    server.metric(&format!("kvstore_{name}")).unwrap_or_default() as usize
}
