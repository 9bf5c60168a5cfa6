//! Runs unmodified job queue libraries from PyPI, npm and Debian against the server. Their scenarios
//! and versions are in `tests/job_queues/`, and each scenario also passes against a real Redis.
//!
//! `make test-system` runs the most popular libraries on a single node. `make test-queues` runs the
//! ignored tests, which cover the other libraries and deployments.

mod deployments;
mod full_disk;
pub(crate) mod packages;

use std::{
    path::Path,
    process::{Command, Output},
};

use tempfile::TempDir;

use self::packages::{PackageSet, programs_dir};
use crate::support::running::{expect_exit, run};

/// Defines one test per deployment for each scenario. An attribute before a scenario, such as
/// `#[ignore]`, applies only to its single-node test.
macro_rules! scenarios {
    ($($(#[$attribute:meta])? $name:ident: [$($packages:ident),*], $script:literal;)+) => {
        $(mod $name {
            use super::{deployments, run_scenario};

            fn scenario(urls: &[String]) -> std::process::Output {
                run_scenario(&[$(super::PackageSet::$packages),*], $script, urls)
            }

            #[test]
            $(#[$attribute])?
            fn runs_on_a_single_node() {
                deployments::on_single_node(scenario);
            }

            #[test]
            #[ignore = "run by make test-queues"]
            fn runs_through_a_follower() {
                deployments::on_cluster(scenario);
            }

            #[test]
            #[ignore = "run by make test-queues"]
            fn runs_on_postgres() {
                deployments::on_postgres(scenario);
            }

            #[test]
            #[ignore = "run by make test-queues"]
            fn runs_on_two_postgres_nodes() {
                deployments::on_two_postgres_nodes(scenario);
            }
        })+
    };
}

scenarios! {
    celery: [BasicPython], "python celery_jobs.py";
    rq: [BasicPython], "python rq_jobs.py";
    sidekiq: [], "/usr/bin/ruby sidekiq_jobs.rb";
    bullmq: [BasicNode], "node bullmq_jobs.mjs";
    guide_examples: [BasicPython, BasicNode], "python guide_examples.py";
    #[ignore = "run by make test-queues"]
    huey: [ExtendedPython], "HUEY_CLASS=RedisHuey python huey_jobs.py";
    #[ignore = "run by make test-queues"]
    huey_priorities: [ExtendedPython], "HUEY_CLASS=PriorityRedisHuey python huey_jobs.py";
    #[ignore = "run by make test-queues"]
    dramatiq: [ExtendedPython], "python dramatiq_jobs.py";
    #[ignore = "run by make test-queues"]
    arq: [Arq], "python arq_jobs.py";
    #[ignore = "run by make test-queues"]
    laravel: [], "php laravel_jobs.php";
    #[ignore = "run by make test-queues"]
    bull: [ExtendedNode], "node bull_jobs.mjs";
    #[ignore = "run by make test-queues"]
    bee_queue: [ExtendedNode], "node bee_queue_jobs.mjs";
    #[ignore = "run by make test-queues"]
    channels_redis: [ExtendedPython], "python channel_layer.py";
    #[ignore = "run by make test-queues"]
    socket_io: [ExtendedNode], "node socket_io.mjs";
    #[ignore = "run by make test-queues"]
    moving_window: [ExtendedPython], "python moving_window.py";
    #[ignore = "run by make test-queues"]
    shared_limit: [ExtendedPython, ExtendedNode], "python shared_limit.py";
    #[ignore = "run by make test-queues"]
    docket: [StreamsPython], "python docket_jobs.py";
    #[ignore = "run by make test-queues"]
    taskiq: [StreamsPython], "python taskiq_jobs.py";
    #[ignore = "run by make test-queues"]
    symfony_messenger: [], "php symfony_jobs.php";
    #[ignore = "run by make test-queues"]
    traefik: [StreamsPython, Traefik], "python traefik_routes.py";
}

/// The JavaScript and Python programs are linted in `clients`.
#[test]
fn programs_pass_their_linters() {
    let script = r#"for program in *.php; do php -l $program; done
        for program in *.rb; do /usr/bin/ruby -wc $program; done 2>warnings
        ! grep . warnings"#;
    expect_exit(&run_scenario(&[], script, &[]), 0);
}

/// Runs a shell script in a temporary copy of the programs. `REDIS_URLS` contains all of `urls`, and
/// `REDIS_URL` contains the first one.
fn run_scenario(packages: &[PackageSet], script: &str, urls: &[String]) -> Output {
    let dir = TempDir::new().expect("a directory");
    let activations: String = packages.iter().map(|set| set.activation() + "\n").collect();
    let mut command = Command::new("bash");
    command
        .args(["-ec", &format!("cp \"$0\"/*.* .\n{activations}{script}")])
        .arg(programs_dir())
        .current_dir(dir.path())
        .env("GUIDE", Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/job-queues.md"))
        .env("REDIS_URLS", urls.join(" "))
        .envs(urls.first().map(|url| ("REDIS_URL", url)));
    run(command, b"")
}
