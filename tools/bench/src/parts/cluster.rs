//! Compares three kvstore nodes with three etcd members.

use anyhow::{Result, bail};

use crate::{
    bench::Bench,
    load::{self, BASE, Dialect, KeyWorkload, RunLimit, WireProtocol},
    report,
    rounds::Contender,
    servers::{BenchServer, http, kvstore, peers},
};

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let ours = kvstore::cluster(bench)?;
    ours.fill(keys, 100)?;
    let etcd = peers::etcd(bench, 3, keys)?;
    report::table("Workload on three nodes | Data | kvstore | etcd | kvstore ÷ etcd");
    for (name, workload, on_leader) in [
        ("PUT to the leader", KeyWorkload::Put, true),
        ("Linearizable GET from a follower", KeyWorkload::Get, false),
    ] {
        let mut contenders: Vec<Contender> = Vec::new();
        for cluster in std::iter::once(&ours).chain(&etcd) {
            let mut load = cluster.dialect.load(workload, keys, 100)?;
            contenders.push(Box::new(move |time| {
                load::run(&mut load, &[find_port(cluster, on_leader)?], RunLimit::Time(time))
            }));
        }
        bench.compare_and_print(name, &report::values(keys, 100), contenders)?;
    }
    Ok(())
}

pub(super) fn find_port(cluster: &BenchServer, of_leader: bool) -> Result<u16> {
    for port in cluster.ports(WireProtocol::Http)? {
        let is_leader = if cluster.dialect == Dialect::Etcd {
            let status = http::post(port, "/v3/maintenance/status", "{}")?;
            status.get("leader") == status.pointer("/header/member_id")
        } else {
            http::get(port, &format!("{BASE}/health/leader/")).is_ok()
        };
        if is_leader == of_leader {
            return Ok(port);
        }
    }
    bail!("{} has lost its leader; repeat the run on an idle machine", cluster.name)
}
