//! Three nodes with TLS, tokens and an archive, behind the HAProxy example.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kvstore_client::{Client, ClientOptions};
use kvstore_testkit::{ChildProcess, LaunchConfig, TestCa, eventually, free_port};
use tokio::process::Command;

use crate::setup::TortureSetup;

const ROOT_TOKEN: &str = "the-root-token-of-the-soak-test";
const HAPROXY_EXAMPLE: &str = include_str!("../../../../examples/haproxy/haproxy.cfg");

pub(super) struct SoakDeployment {
    pub(super) nodes: Vec<SoakNode>,
    pub(super) ca: TestCa,
    pub(super) archive: PathBuf,
    pub(super) http_front: String,
    pub(super) redis_front: String,
    _haproxy: ChildProcess,
}

pub(super) struct SoakNode {
    pub(super) launch: LaunchConfig,
    pub(super) process: ChildProcess,
    pub(super) url: String,
    ca_file: PathBuf,
}

impl SoakDeployment {
    pub(super) async fn start(setup: &TortureSetup) -> anyhow::Result<Self> {
        let (ca, archive) = (TestCa::new()?, setup.scratch.join("archive"));
        std::fs::create_dir(&archive)?;
        let issued = ca.issue(&["127.0.0.1"])?;
        let (certificate, key) = issued.write_to(&setup.scratch)?;
        std::fs::write(setup.scratch.join("front.pem"), issued.certificate + &issued.key)?;
        let (http_front, redis_front) = (free_address()?, free_address()?);
        let mut haproxy = haproxy(&setup.scratch, &ca)?;
        haproxy.env("FRONT", &http_front).env("REDIS_FRONT", &redis_front);

        let launches = LaunchConfig::cluster(&setup.binary, &setup.scratch, "node", 3)?;
        let members: Vec<_> = launches.iter().map(https_url).collect();
        let mut nodes = Vec::new();
        for (number, mut launch) in (1..).zip(launches) {
            let redis = free_address()?;
            haproxy.env(format!("NODE_{number}"), format!("127.0.0.1:{}", launch.port()));
            haproxy.env(format!("REDIS_{number}"), &redis);
            launch.set_members(&members);
            launch.environment.extend([
                ("KVSTORE_REDIS_LISTEN", redis.into()),
                ("KVSTORE_TLS_CERT", certificate.clone().into()),
                ("KVSTORE_TLS_KEY", key.clone().into()),
                ("KVSTORE_CA_FILE", ca.file().into()),
                ("KVSTORE_TOKEN", ROOT_TOKEN.into()),
                ("KVSTORE_CLUSTER_SECRET", "the-shared-secret-of-the-soak-test".into()),
                ("KVSTORE_ARCHIVE", archive.clone().into()),
                ("KVSTORE_MEMORY_MB", "128".into()),
            ]);
            nodes.push(SoakNode::start(launch, &ca).await?);
        }
        let _haproxy =
            ChildProcess::start("HAProxy", haproxy, Some(&setup.scratch.join("haproxy.log")))?;
        let deployment = Self { nodes, ca, archive, http_front, redis_front, _haproxy };
        deployment.wait_until_healthy().await?;
        Ok(deployment)
    }

    pub(super) fn node(&mut self, index: usize) -> anyhow::Result<&mut SoakNode> {
        self.nodes.get_mut(index).context("no such node")
    }

    pub(super) async fn lead(&mut self, index: usize) -> anyhow::Result<()> {
        let node = self.node(index)?;
        node.run(&["cluster", "lead", &node.member_id().await?]).await
    }

    pub(super) async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        for node in &self.nodes {
            eventually("a healthy cluster", async || {
                node.run(&["cluster", "status", "--check"]).await
            })
            .await?;
        }
        Ok(())
    }

    /// Creates a token that can read and write the given prefixes.
    pub(super) async fn create_token(
        &self,
        name: &str,
        prefixes: &[&str],
    ) -> anyhow::Result<String> {
        let node = self.nodes.first().context("no nodes")?;
        let mut command = node.command(&["token", "create", name, "--rights", "read,write"]);
        let output =
            command.args(prefixes.iter().flat_map(|prefix| ["--prefix", prefix])).output().await?;
        anyhow::ensure!(output.status.success(), "cannot create a token: {output:?}");
        let token = String::from_utf8(output.stdout)?.trim().to_owned();
        for node in &self.nodes {
            let client = node.client(&token)?;
            eventually("the token to reach a node", async || Ok(client.access().await?)).await?;
        }
        Ok(token)
    }
}

impl SoakNode {
    pub(super) async fn start(launch: LaunchConfig, ca: &TestCa) -> anyhow::Result<Self> {
        Ok(Self {
            process: launch.start().await?,
            url: https_url(&launch),
            launch,
            ca_file: ca.file(),
        })
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let status = self.process.stop().await?;
        anyhow::ensure!(status.success(), "{} exited with {status} after SIGTERM", self.url);
        Ok(())
    }

    /// Returns a `kvstore` command that connects to this node with the root token.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.launch.command();
        command.args(arguments).env("KVSTORE_URL", &self.url).kill_on_drop(true);
        command.env("KVSTORE_TOKEN", ROOT_TOKEN).env("KVSTORE_CA_FILE", &self.ca_file);
        command
    }

    pub(super) async fn run(&self, arguments: &[&str]) -> anyhow::Result<()> {
        crate::command::run(self.command(arguments)).await
    }

    fn client(&self, token: &str) -> anyhow::Result<Client> {
        let (token, ca_file) = (Some(token.into()), Some(self.ca_file.clone()));
        let options = ClientOptions { token, ca_file, ..ClientOptions::default() };
        Ok(Client::with_options(&self.url, &options)?)
    }

    pub(super) async fn member_id(&self) -> anyhow::Result<String> {
        let members = self.client(ROOT_TOKEN)?.members().await?;
        let member = members.into_iter().find(|member| member.url == self.url);
        Ok(member.context("the node is not a member")?.id)
    }
}

/// Adds TLS to the example, as its README describes.
fn haproxy(dir: &Path, ca: &TestCa) -> anyhow::Result<std::process::Command> {
    let configuration = HAPROXY_EXAMPLE
        .replace(r#"bind "${FRONT}""#, r#"bind "${FRONT}" ssl crt front.pem"#)
        .replace(
            "default-server check",
            r#"default-server ssl verify required ca-file "${CA}" check"#,
        );
    std::fs::write(dir.join("haproxy.cfg"), configuration)?;
    let mut command = std::process::Command::new("/usr/sbin/haproxy");
    command.args(["-db", "-f", "haproxy.cfg"]).current_dir(dir).env("CA", ca.file());
    Ok(command)
}

fn free_address() -> anyhow::Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}

fn https_url(launch: &LaunchConfig) -> String {
    format!("https://127.0.0.1:{}", launch.port())
}
