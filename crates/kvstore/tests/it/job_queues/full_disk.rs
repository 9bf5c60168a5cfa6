//! Fills a queue, restarts the server below its free-space floor, and lets new workers drain it.

use super::{PackageSet, run_scenario};
use crate::{
    redis_protocol::port,
    support::{
        backend::Backend,
        running::{ServerProcess, expect_exit},
    },
};

fn drains(packages: &[PackageSet], program: &str) {
    let run = |server: ServerProcess, step| {
        let script = format!("KVSTORE_URL=http://{} {program} {step}", server.address());
        let urls = [format!("redis://127.0.0.1:{}", port(&server))];
        expect_exit(&run_scenario(packages, &script, &urls), 0);
        server.stop();
    };
    let flags = ["--redis-listen", "127.0.0.1:0", "--free-space-floor-mb", "1000000000"];
    let (server, storage) = Backend::Embedded.start(flags.split_at(2).0);
    run(server, "fill");
    run(storage.start_at("127.0.0.1:0", &flags), "drain");
}

#[test]
fn bullmq_drains() {
    drains(&[PackageSet::BasicNode], "node bullmq_full_disk.mjs");
}

#[test]
fn celery_drains() {
    drains(&[PackageSet::BasicPython], "python celery_full_disk.py");
}

#[test]
fn sidekiq_drains() {
    drains(&[], "/usr/bin/ruby sidekiq_jobs.rb");
}

#[test]
fn queue_of_the_http_clients_drains() {
    let client = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/js/kvstore.js");
    drains(&[], &format!("CLIENT='{client}' node http_full_disk.mjs"));
}
