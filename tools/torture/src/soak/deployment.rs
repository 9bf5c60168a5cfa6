//! Three nodes with TLS, tokens and an archive, behind the HAProxy example.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kvstore_client::{Client, ClientOptions};
use kvstore_testkit::{ChildProcess, Deployment, TestCa, eventually, free_port};
use tokio::process::Command;

use crate::setup::TortureSetup;

const ROOT_TOKEN: &str = "the-root-token-of-the-soak-test";
const HAPROXY_EXAMPLE: &str = include_str!("../../../../examples/haproxy/haproxy.cfg");

pub(super) struct SoakDeployment {
    pub(super) nodes: Deployment,
    pub(super) ca: TestCa,
    pub(super) archive: PathBuf,
    pub(super) http_front: String,
    pub(super) redis_front: String,
    _haproxy: ChildProcess,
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

        // The spare machine serves the restored archive.
        let mut nodes = setup.deployment("node", 3, 1)?;
        nodes.set("KVSTORE_TLS_CERT", certificate);
        nodes.set("KVSTORE_TLS_KEY", key);
        nodes.set("KVSTORE_CA_FILE", ca.file());
        nodes.set("KVSTORE_TOKEN", ROOT_TOKEN);
        nodes.set("KVSTORE_CLUSTER_SECRET", "the-shared-secret-of-the-soak-test");
        nodes.set("KVSTORE_ARCHIVE", &archive);
        nodes.set("KVSTORE_MEMORY_MB", "128");
        for (number, node) in (1..).zip(&mut nodes.nodes) {
            haproxy.env(format!("NODE_{number}"), node.address());
            haproxy.env(format!("REDIS_{number}"), &node.redis_address);
            node.url = format!("https://{}", node.address());
        }
        nodes.start_nodes(&nodes.all())?;
        let _haproxy =
            ChildProcess::start("HAProxy", haproxy, Some(&setup.scratch.join("haproxy.log")))?;
        let deployment = Self { nodes, ca, archive, http_front, redis_front, _haproxy };
        deployment.wait_until_healthy().await?;
        Ok(deployment)
    }

    pub(super) async fn lead(&self, index: usize) -> anyhow::Result<()> {
        self.run(index, &["cluster", "lead", &self.member_id(index).await?]).await
    }

    pub(super) async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        for index in self.nodes.all() {
            let check = async || self.run(index, &["cluster", "status", "--check"]).await;
            eventually("a healthy cluster", check).await?;
        }
        Ok(())
    }

    /// Creates a token that can read and write the given prefixes.
    pub(super) async fn create_token(
        &self,
        name: &str,
        prefixes: &[&str],
    ) -> anyhow::Result<String> {
        let mut command = self.command(0, &["token", "create", name, "--rights", "read,write"]);
        let output =
            command.args(prefixes.iter().flat_map(|prefix| ["--prefix", prefix])).output().await?;
        anyhow::ensure!(output.status.success(), "cannot create a token: {output:?}");
        let token = String::from_utf8(output.stdout)?.trim().to_owned();
        for index in self.nodes.all() {
            let client = self.client(index, &token)?;
            eventually("the token to reach a node", async || Ok(client.access().await?)).await?;
        }
        Ok(token)
    }

    /// Returns a `kvstore` command that connects to a node with the root token.
    pub(super) fn command(&self, index: usize, arguments: &[&str]) -> Command {
        let node = self.nodes.node(index);
        let mut command = node.launch.command();
        command.args(arguments).env("KVSTORE_URL", &node.url).kill_on_drop(true);
        command.env("KVSTORE_TOKEN", ROOT_TOKEN).env("KVSTORE_CA_FILE", self.ca.file());
        command
    }

    pub(super) async fn run(&self, index: usize, arguments: &[&str]) -> anyhow::Result<()> {
        crate::command::run(self.command(index, arguments)).await
    }

    fn client(&self, index: usize, token: &str) -> anyhow::Result<Client> {
        let (token, ca_file) = (Some(token.into()), Some(self.ca.file()));
        let options = ClientOptions { token, ca_file, ..ClientOptions::default() };
        Ok(Client::with_options(&self.nodes.node(index).url, &options)?)
    }

    pub(super) async fn member_id(&self, index: usize) -> anyhow::Result<String> {
        let members = self.client(index, ROOT_TOKEN)?.members().await?;
        let member = members.into_iter().find(|member| member.url == self.nodes.node(index).url);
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
    let mut command = std::process::Command::new(kvstore_testkit::find_program("haproxy")?);
    command.args(["-db", "-f", "haproxy.cfg"]).current_dir(dir).env("CA", ca.file());
    Ok(command)
}

fn free_address() -> anyhow::Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}
