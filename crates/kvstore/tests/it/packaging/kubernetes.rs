//! Tests the manifest in `examples/kubernetes` without Kubernetes. Each pod is a process on a
//! loopback address, started in the manifest's order and with its environment variables. A pod's
//! name appears in a private hosts file whenever the Service would publish it.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing JSON returns null for a missing field, and pod indexes come from the \
        manifest"
)]

use std::{fs, process::Command};

use kvstore_testkit::free_ports;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, kvstore, run};

const MANIFEST: &str = include_str!("../../../../../examples/kubernetes/kvstore.yaml");
/// The value of every key in the Secret.
const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// A script that runs a command with `$1/hosts` as its only source of host names.
const WITH_PRIVATE_HOSTS: &str = r#"mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf && shift && exec "$@""#;

struct StatefulSet {
    spec: Value,
    /// The headless Service that provides the pods' DNS names.
    service: Value,
    pods: Vec<Option<Pod>>,
    /// The source of pod addresses. Every new pod gets an address that has not been used before.
    addresses: std::ops::RangeFrom<u8>,
    dir: TempDir,
}

struct Pod {
    server: ServerProcess,
    address: String,
}

impl StatefulSet {
    fn apply(manifest: &str) -> Self {
        let port = free_ports(2).expect("two ports");
        let manifest = manifest.replace("6379", "REDIS_PORT").replace(":8000", &format!(":{port}"));
        let manifest = manifest.replace("REDIS_PORT", &(port + 1).to_string());
        let objects: Vec<Value> = manifest
            .split("\n---\n")
            .map(|object| yaml_serde::from_str(object).expect("YAML"))
            .collect();
        let spec = objects
            .iter()
            .find(|object| object["kind"] == "StatefulSet")
            .expect("a StatefulSet")["spec"]
            .clone();
        let is_governing = |object: &&Value| {
            object["kind"] == "Service" && object["metadata"]["name"] == spec["serviceName"]
        };
        let service =
            objects.iter().find(is_governing).expect("the governing Service")["spec"].clone();
        assert_eq!(
            service["clusterIP"], "None",
            "only a headless Service provides DNS names for pods"
        );
        assert_eq!(service["selector"], spec["template"]["metadata"]["labels"]);
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join("nsswitch.conf"), "hosts: files\n").expect("writable");
        let pods = (0..spec["replicas"].as_u64().expect("a number")).map(|_| None).collect();
        Self { spec, service, pods, addresses: 1.., dir }
    }

    /// Runs one iteration of the controllers, which publishes DNS names and starts missing pods.
    /// Returns the number of ready pods.
    fn reconcile(&mut self) -> usize {
        let ready: Vec<bool> = self
            .pods
            .iter()
            .map(|pod| pod.as_ref().is_some_and(|pod| self.is_ready(pod)))
            .collect();
        let service = self.spec["serviceName"].as_str().expect("a name");
        let name = |(ordinal, pod): (usize, &Option<Pod>)| {
            let is_published = ready[ordinal] || self.service["publishNotReadyAddresses"] == true;
            pod.as_ref()
                .filter(|_| is_published)
                .map(|pod| format!("{} kvstore-{ordinal}.{service}\n", pod.address))
        };
        // Overwrite the file in place, because the pods have it bind-mounted.
        fs::write(
            self.dir.path().join("hosts"),
            self.pods.iter().enumerate().filter_map(name).collect::<String>(),
        )
        .expect("writable");
        for ordinal in 0..self.pods.len() {
            let may_start = self.spec["podManagementPolicy"] == "Parallel"
                || ready[..ordinal].iter().all(|ready| *ready);
            if may_start && self.pods[ordinal].is_none() {
                self.pods[ordinal] = Some(self.start(ordinal));
            }
        }
        ready.into_iter().filter(|ready| *ready).count()
    }

    fn container(&self) -> &Value {
        &self.spec["template"]["spec"]["containers"][0]
    }

    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    fn start(&mut self, ordinal: usize) -> Pod {
        let (name, address) = (
            format!("kvstore-{ordinal}"),
            format!("127.0.2.{}", self.addresses.next().expect("an address")),
        );
        let (container, volume) = (self.container(), self.dir.path().join(&name));
        fs::create_dir_all(volume.join("lost+found")).expect("a directory");
        let mut command = Command::new("unshare");
        command
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", WITH_PRIVATE_HOSTS, "pod"])
            .arg(self.dir.path());
        command
            .arg(env!("CARGO_BIN_EXE_kvstore"))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.args(
            container["args"].as_array().expect("arguments").iter().filter_map(Value::as_str),
        );
        let mount = container["volumeMounts"][0]["mountPath"].as_str().expect("a path");
        for variable in container["env"].as_array().expect("variables") {
            let value = match variable["value"].as_str() {
                Some(value) => value
                    .replace("$(POD_NAME)", &name)
                    .replace("0.0.0.0", &address)
                    .replace(mount, &volume.to_string_lossy()),
                None if variable["valueFrom"]["secretKeyRef"].is_object() => SECRET.to_owned(),
                None => name.clone(),
            };
            command.env(variable["name"].as_str().expect("a name"), value);
        }
        Pod { server: ServerProcess::start_command(command), address }
    }

    fn probe(&self, pod: &Pod, probe: &str) -> bool {
        pod.server
            .http_get(self.container()[probe]["httpGet"]["path"].as_str().expect("a path"))
            .starts_with("HTTP/1.1 200")
    }

    fn is_ready(&self, pod: &Pod) -> bool {
        assert!(
            self.probe(pod, "startupProbe") && self.probe(pod, "livenessProbe"),
            "the pod would be restarted: {}",
            pod.server.log()
        );
        self.probe(pod, "readinessProbe")
    }

    fn pod(&self, ordinal: usize) -> &ServerProcess {
        &self.pods[ordinal].as_ref().expect("a running pod").server
    }

    fn succeeds(&self, ordinal: usize, arguments: &[&str]) -> bool {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", &self.pod(ordinal).url).env("KVSTORE_TOKEN", SECRET);
        run(command, b"").status.success()
    }
}

#[test]
fn cluster_forms_and_recovers_after_no_pod_was_ready() {
    let mut set = StatefulSet::apply(MANIFEST);
    eventually("all pods are ready", || set.reconcile() == 3);
    eventually("a write", || set.succeeds(0, &["put", "k", "v"]));
    let redis_port = set.container()["ports"][1]["containerPort"].to_string();
    let address = &set.pods[0].as_ref().expect("a running pod").address;
    let mut redis_cli = kvstore_testkit::program("redis-cli");
    redis_cli.args(["-h", address, "-p", &redis_port, "GET", "k"]).env("REDISCLI_AUTH", SECRET);
    eventually("a read through the Redis port", || {
        redis_cli.output().expect("redis-cli runs").stdout == b"v\n"
    });
    set.pods[1..].fill_with(|| None);
    eventually("the remaining pod is not ready", || {
        !set.pods[0].as_ref().is_some_and(|pod| set.is_ready(pod))
    });
    eventually("all pods are ready again", || set.reconcile() == 3);
    eventually("a new pod has the write", || set.succeeds(2, &["get", "k"]));
}

/// Reproduces the failure that `publishNotReadyAddresses` prevents. This proves that the simulated
/// DNS really depends on readiness.
#[test]
fn pods_cannot_find_each_other_if_dns_requires_readiness() {
    let mut set = StatefulSet::apply(
        &MANIFEST.replace("publishNotReadyAddresses: true", "publishNotReadyAddresses: false"),
    );
    set.reconcile();
    for ordinal in 0..3 {
        set.pod(ordinal).wait_for("failed to lookup address");
    }
    assert_eq!(set.reconcile(), 0);
}
