//! Fills a queue, restarts the server below its free-space floor, and lets new workers drain it. The
//! tests in `with_reserve` use a small volume and a running producer instead.

use super::{PackageSet, run_scenario};
use crate::support::{
    backend::Backend,
    resp_client::port,
    running::{ServerProcess, expect_exit},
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

#[test]
fn celery_shares_a_small_volume_with_the_cache_of_django() {
    let (server, _volume) = crate::cache::volumes::start(&[("KVSTORE_CACHE_PREFIX", "db1:")]);
    let urls = [format!("redis://127.0.0.1:{}", port(&server))];
    expect_exit(&run_scenario(&[PackageSet::Frameworks], "python django_cache.py", &urls), 0);
}

mod with_reserve {
    use super::{PackageSet, expect_exit, port, run_scenario};
    use crate::{
        redis_protocol::access::{ROOT_TOKEN, run_token_command},
        support::volume::{MIB, SmallVolume},
    };

    fn loses_no_job(packages: &[PackageSet], library: &str) {
        let (server, volume) = SmallVolume::start(&[("KVSTORE_TOKEN", ROOT_TOKEN)]);
        let worker = run_token_command(&server, "create worker --rights read,write,reserve");
        let urls = [ROOT_TOKEN, &worker]
            .map(|token| format!("redis://:{token}@127.0.0.1:{}", port(&server)));
        volume.set_free_bytes(300 * MIB);
        let script =
            format!("LIBRARY={library} python reserve_test.py '{}'", volume.path.display());
        expect_exit(&run_scenario(packages, &script, &urls), 0);
    }

    #[test]
    fn celery_loses_no_job() {
        loses_no_job(&[PackageSet::BasicPython], "celery");
    }

    #[test]
    fn rq_loses_no_job() {
        loses_no_job(&[PackageSet::BasicPython], "rq");
    }

    #[test]
    fn sidekiq_loses_no_job() {
        loses_no_job(&[PackageSet::BasicPython], "sidekiq");
    }

    #[test]
    fn bullmq_loses_no_job() {
        loses_no_job(&[PackageSet::BasicPython, PackageSet::BasicNode], "bullmq");
    }

    #[test]
    #[ignore = "run by make test-queues"]
    fn huey_loses_no_job() {
        loses_no_job(&[PackageSet::ExtendedPython], "huey");
    }

    #[test]
    #[ignore = "run by make test-queues"]
    fn dramatiq_loses_no_job() {
        loses_no_job(&[PackageSet::ExtendedPython], "dramatiq");
    }
}
