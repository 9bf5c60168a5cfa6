//! The HTTP baseline, which is called the "bare route" in the results. It is an axum route that
//! returns a static response without any lookup or serialization, so the difference from kvstore
//! shows kvstore's own overhead.

use std::{io::Write, net::Ipv4Addr, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use axum::{Router, extract::Path as KeyPath, routing::get, serve::ListenerExt};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use kvstore_testkit::{ChildProcess, free_port};
use tokio::net::TcpListener;

use crate::{
    http::HttpClient,
    load::{LoadTarget, ServerDialect},
    workload::{BASE, HOT_KEY, key_path},
};

/// Runs the baseline server until the process is killed.
pub(crate) async fn serve(port: u16, entry: &Path, out: &mut (dyn Write + Send)) -> Result<()> {
    let entry = Bytes::from(std::fs::read(entry)?);
    let handler = move |KeyPath(_key): KeyPath<String>| {
        let entry = entry.clone();
        async move { ([(CONTENT_TYPE, "application/json")], entry) }
    };
    let router = Router::new().route(&format!("{BASE}/kv/{{*key}}"), get(handler));
    // Nagle's algorithm would delay responses.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await?
        .tap_io(|stream| drop(stream.set_nodelay(true)));
    writeln!(out, "the bare route is listening on http://127.0.0.1:{port}")?;
    Ok(axum::serve(listener, router).await?)
}

/// A running baseline server process.
pub(crate) struct BareRoute {
    process: ChildProcess,
    port: u16,
}

impl BareRoute {
    /// Starts the server. `entry` is kvstore's response for the hot key, which the server returns
    /// for every key.
    pub(crate) async fn start(work_dir: &Path, entry: &Bytes) -> Result<Self> {
        let (port, file) = (free_port()?, work_dir.join("entry.json"));
        std::fs::write(&file, entry)?;
        let mut command =
            Command::new(std::env::current_exe().context("finding the path of this program")?);
        command.arg("bare-route").arg("--port").arg(port.to_string()).arg("--entry").arg(&file);
        let mut process =
            ChildProcess::start("the bare route", command, Some(&work_dir.join("bare-route.txt")))?;
        process.wait_ready(|| async { HttpClient::connect(port).await.is_ok() }).await?;
        let response = HttpClient::connect(port).await?.get(&key_path(HOT_KEY)).await?;
        ensure!(
            response.status.is_success() && response.body == *entry,
            "the bare route returned {response:?}"
        );
        Ok(Self { process, port })
    }

    /// Returns the target for load generators. It responds to a single-key GET like kvstore does.
    pub(crate) fn load_target(&self) -> LoadTarget {
        LoadTarget { port: self.port, pid: self.process.pid(), dialect: ServerDialect::Kvstore }
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.stop_or_kill().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_key_returns_the_file_content() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("entry.json");
        std::fs::write(&file, r#"{"key":"a"}"#).unwrap();
        let (out, port) = (Vec::new(), free_port().unwrap());
        let server = tokio::spawn(async move {
            let mut out = out;
            serve(port, &file, &mut out).await
        });
        let mut http = loop {
            match HttpClient::connect(port).await {
                Ok(http) => break http,
                Err(_) => assert!(
                    !server.is_finished(),
                    "the server exited before it accepted a connection"
                ),
            }
            kvstore_testkit::pause().await;
        };
        for number in [0, HOT_KEY] {
            let response = http.get(&key_path(number)).await.unwrap();
            assert_eq!(
                (response.status.as_u16(), &response.body[..]),
                (200, &br#"{"key":"a"}"#[..])
            );
        }
        assert_eq!(http.get("/elsewhere").await.unwrap().status, 404);
        server.abort();
    }
}
