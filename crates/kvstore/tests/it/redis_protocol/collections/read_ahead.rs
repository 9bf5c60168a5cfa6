//! Tests that popping from a queue loads its next elements from disk in advance.

use tempfile::TempDir;

use crate::support::{
    collections::{metric, succeed},
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually},
};

const JOB_BYTES: usize = 3_000;
const JOBS: usize = 400;
const FIRST_POPS: usize = 40;

fn job(number: usize) -> String {
    format!("{number:0JOB_BYTES$}")
}

#[test]
fn pops_load_the_next_jobs_into_the_cache_and_keep_their_order() {
    for (push, pop) in [("LPUSH", "RPOP"), ("RPUSH", "LPOP")] {
        let dir = TempDir::new().expect("a directory");
        let server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
        let jobs: Vec<_> = (0..JOBS).map(job).collect();
        succeed(&mut RespClient::connect(&server), &format!("{push} queue {}", jobs.join(" ")));
        server.stop();

        let server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
        let mut wire = RespClient::connect(&server);
        let cached_jobs = || metric(&server, "kvstore_entry_cache_bytes") as usize / JOB_BYTES;
        assert_eq!(cached_jobs(), 0);
        for (number, job) in jobs.iter().enumerate() {
            assert_eq!(&wire.query(&format!("{pop} queue")), job);
            if number == FIRST_POPS {
                eventually("jobs that were not popped yet are cached", || {
                    cached_jobs() > FIRST_POPS + 10
                });
            }
        }
        assert_eq!(wire.query("EXISTS queue"), ":0");
        server.stop();
    }
}
