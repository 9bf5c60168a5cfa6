//! Follows Redis under random writes and faults of both servers. Exit code 0 must always mean equal data.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use kvstore_testkit::{RedisServer, Signal};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use super::{
    Move, documented_url,
    following::{consumer_groups, write_randomly},
};
use crate::{
    support::{
        backend::Backend,
        collections::{add, succeed},
        noise::seed,
        resp_client::RespClient,
        running::eventually,
    },
    transfer::redis_migration::contents,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    ClosedConnections,
    Swap,
    Flush,
    TargetCrash,
    RestoredBackup,
    RestoredVolume,
    EmptyTarget,
    ForeignWrite,
    ForeignDelete,
    SourceRestart,
}

/// The import must survive these faults.
const PASSING_FAULTS: [Fault; 7] = [
    Fault::ClosedConnections,
    Fault::Swap,
    Fault::Flush,
    Fault::TargetCrash,
    Fault::RestoredBackup,
    Fault::RestoredVolume,
    Fault::EmptyTarget,
];
const FATAL_FAULTS: [Fault; 3] = [Fault::ForeignWrite, Fault::ForeignDelete, Fault::SourceRestart];
const FAULTS_PER_RUN: usize = 3;

/// Writes a new value, and waits for its copy. The database is one that the random writes never use.
fn wait_for_a_pass(servers: &mut Move) {
    let value = servers.source.query("SELECT 9; INCR passes").replace("+OK; :", "+OK; ");
    servers.wait_for("SELECT 9; GET passes", &value);
}

/// Causes a fault, and asserts that it has happened.
fn inject(fault: Fault, servers: &mut Move) {
    match fault {
        Fault::ClosedConnections => {
            assert_ne!(servers.source.query("CLIENT KILL USER mover"), ":0");
        }
        Fault::Swap => assert_eq!(servers.source.query("SWAPDB 0 1"), "+OK"),
        Fault::Flush => assert_eq!(servers.source.query("SELECT 1; FLUSHDB"), "+OK; +OK"),
        Fault::TargetCrash => servers.crash_target(drop),
        Fault::RestoredBackup | Fault::RestoredVolume | Fault::EmptyTarget => {
            match fault {
                Fault::RestoredBackup => servers.back_up_target(),
                Fault::RestoredVolume => servers.save_target(),
                _ => {}
            }
            // kvstore loses at least this write.
            wait_for_a_pass(servers);
            servers.revert_target();
        }
        Fault::ForeignWrite => {
            assert_eq!(servers.target.query("SELECT 9; SET passes x"), "+OK; +OK")
        }
        Fault::ForeignDelete => assert_eq!(servers.target.query("SELECT 9; DEL passes"), "+OK; :1"),
        Fault::SourceRestart => {
            servers.redis.kill().expect("Redis is running");
            servers.redis.restart().expect("Redis starts");
            documented_url(&servers.redis);
            servers.source = RespClient::connect_to_port(servers.redis.port());
        }
    }
}

/// Returns whether the import has exited with 0.
fn run(backend: Backend, faults: &[Fault], random: &mut StdRng) -> bool {
    let mut servers =
        Move::with_backend(RedisServer::start(&[]).expect("Redis starts"), backend, &[]);
    succeed(&mut servers.source, &add("list", "queue", 0..1_500));
    let mut import = servers.follow(&documented_url(&servers.redis), &["--retry-for", "240"]);

    for &fault in faults {
        let (port, seed, stop) = (servers.redis.port(), random.random(), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| write_randomly(port, seed, 500, &stop));
            // The scope must also end if an assertion fails.
            let _stop = StopOnDrop(&stop);
            wait_for_a_pass(&mut servers);
            if fault != Fault::SourceRestart {
                inject(fault, &mut servers);
            }
        });
        if fault == Fault::SourceRestart {
            inject(fault, &mut servers);
        }
    }

    import.0.signal(Signal::INT).expect("the import runs");
    let code = import.0.blocking_wait().expect("the import runs").code();
    let context = format!(
        "seed {}, {backend:?}, {faults:?}: {}",
        seed(),
        import.0.log().expect("the import runs")
    );
    if code == Some(0) {
        succeed(&mut servers.source, "SET later 1 PX 150");
        eventually("the short TTLs have passed", || servers.source.query("EXISTS later") == ":0");
        assert!(contents(&mut servers.target) == contents(&mut servers.source), "{context}");
        let groups = consumer_groups(&mut servers.target);
        assert_eq!(groups, consumer_groups(&mut servers.source), "{context}");
    }

    let is_fatal = faults.iter().any(|fault| FATAL_FAULTS.contains(fault));
    assert_eq!(code, Some(if is_fatal { 2 } else { 0 }), "{context}");
    code == Some(0)
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Each fault ends one run, so that no later scan can hide its effect. Random faults precede it.
fn exit_code_0_means_equal_data(backend: Backend, passing: &[Fault]) {
    let mut random = StdRng::seed_from_u64(seed());
    let mut successes = 0;

    for &last in passing.iter().chain(&FATAL_FAULTS) {
        let mut faults = passing.to_vec();
        faults.shuffle(&mut random);
        faults.truncate(FAULTS_PER_RUN - 1);
        faults.push(last);
        successes += usize::from(run(backend, &faults, &mut random));
    }
    assert_eq!(successes, passing.len());
}

#[test]
fn exit_code_0_means_equal_data_on_a_single_node() {
    exit_code_0_means_equal_data(Backend::Embedded, &PASSING_FAULTS);
}

#[test]
fn exit_code_0_means_equal_data_on_postgres() {
    exit_code_0_means_equal_data(Backend::Postgres, &PASSING_FAULTS[..4]);
}
