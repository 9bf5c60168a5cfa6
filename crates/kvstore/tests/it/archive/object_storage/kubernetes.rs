//! Runs the containers of the single-node Kubernetes example as processes.

use std::{path::Path, process::Command};

use serde::Deserialize as _;
use serde_json::Value;

use super::bucket::BucketFixture;
use crate::support::running::{ServerProcess, expect_exit, run};

const ROOT_TOKEN: &str = "the-root-token-of-this-test";

#[test]
fn single_node_example_keeps_data_and_tokens_after_volume_loss() {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/kubernetes/single-node.yaml");
    let text = std::fs::read_to_string(path).expect("the example");
    let documents: Vec<_> = yaml_serde::Deserializer::from_str(&text)
        .map(|document| Value::deserialize(document).expect("YAML"))
        .collect();
    let of_kind = |kind: &str| {
        documents.iter().find(|document| document["kind"] == kind).expect("a document of this kind")
    };
    let (bucket, deployment) = (BucketFixture::new(), &of_kind("Deployment")["spec"]);
    assert_eq!(deployment["strategy"]["type"], "Recreate");
    let volume = bucket.path("volume");
    let localize = |value: &Value| {
        let value = value
            .as_str()
            .expect("a string")
            .replace("6379", "0")
            .replace("$(KVSTORE_ARCHIVE)", &bucket.location)
            .replace("my-bucket", &bucket.name);
        value
            .replace("/var/lib/kvstore", volume.to_str().expect("UTF-8"))
            .replace("0.0.0.0:8000", "127.0.0.1:0")
    };
    let container = |list: &str| -> Command {
        let mut command = bucket.command(&[]);
        command.args(
            deployment["template"]["spec"][list][0]["args"]
                .as_array()
                .expect("arguments")
                .iter()
                .map(localize),
        );
        let settings = of_kind("ConfigMap")["data"].as_object().expect("settings");
        command
            .envs(settings.iter().map(|(name, value)| (name, localize(value))))
            .env("KVSTORE_TOKEN", ROOT_TOKEN);
        command
    };
    let start_pod = || {
        std::fs::create_dir_all(&volume).expect("a volume");
        expect_exit(&run(container("initContainers"), b""), 0);
        ServerProcess::start_command(container("containers"))
    };

    let pod = start_pod();
    let token = expect_exit(
        &pod.client(
            &["token", "create", "app", "--rights", "read,write", "--token", ROOT_TOKEN],
            b"",
        ),
        0,
    );
    expect_exit(&pod.client(&["put", "order", "paid", "--token", token.trim()], b""), 0);
    pod.stop();
    start_pod().stop();
    std::fs::remove_dir_all(&volume).expect("removable");
    assert_eq!(
        expect_exit(&start_pod().client(&["get", "order", "--token", token.trim()], b""), 0).trim(),
        "paid"
    );
}
