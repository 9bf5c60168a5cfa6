//! Tests a browser that watches a cluster's change feed through HAProxy while leaders are killed
//! under write load.

use bytes::Bytes;
use kvstore_client::PutOptions;
use kvstore_types::{IdempotencyKey, Key};
use rustix::process::Signal;
use serde_json::Value;
use tokio::{sync::watch, task::JoinSet};
use tokio_util::sync::CancellationToken;

use crate::{
    docs::proxied::ExampleDeployment,
    support::{
        chromium::Browser,
        running::{eventually, text},
    },
};

const WRITERS: usize = 4;
const KILLS: usize = 3;
/// The minimum number of writes that must be acknowledged between killing a leader and restarting
/// it.
const WRITES_PER_OUTAGE: u64 = 20;

/// Opens three event streams. HAProxy sends each to a different node, so killing a leader always
/// interrupts one of them. A change can be delivered twice, so `seen` keeps the order of first
/// delivery. The script reconnects explicitly because browsers do not retry a stream that a proxy
/// has rejected.
const WATCH_SCRIPT: &str = "
    window.streams = [0, 1, 2].map(() => ({ opened: 0, seen: new Map() }));
    fetch('/kv-store/v1/changes/').then((answer) => answer.json()).then(({ next_cursor }) => {
      const follow = (stream, from) => {
        let cursor = from;
        const source = new EventSource(`/kv-store/v1/changes/?prefix=live/&keys_only=true&cursor=${cursor}`);
        source.onopen = () => { stream.opened += 1; };
        source.onmessage = ({ data, lastEventId }) => {
          cursor = lastEventId;
          for (const { key, revision } of JSON.parse(data).changes) stream.seen.set(key, revision);
        };
        source.onerror = () => { if (source.readyState === EventSource.CLOSED) setTimeout(follow, 500, stream, cursor); };
      };
      for (const stream of streams) follow(stream, next_cursor);
    });";

/// Writes new keys one at a time until `stop` is canceled. Returns the revision and key of each
/// write.
async fn write(
    writer: usize,
    example: &ExampleDeployment,
    stop: CancellationToken,
    completed: watch::Sender<u64>,
) -> Vec<(u64, String)> {
    let proxy = example.client(0);
    let mut acknowledged = Vec::new();
    while !stop.is_cancelled() {
        let name = format!("live/{writer}/{}", acknowledged.len());
        let options = PutOptions {
            idempotency: Some(IdempotencyKey::new(&name).expect("a key")),
            ..PutOptions::default()
        };
        let put = loop {
            match proxy
                .put(&Key::new(&name).expect("a key"), Bytes::from_static(b"on"), &options)
                .await
            {
                Ok(put) => break put,
                Err(error) => assert!(error.is_retryable(), "{name}: {error}"),
            }
        };
        acknowledged.push((put.entry.revision.0, name));
        completed.send_modify(|completed| *completed += 1);
    }
    acknowledged
}

fn kill_leaders(example: &ExampleDeployment, completed: &watch::Receiver<u64>) {
    for _ in 0..KILLS {
        let leader = example.leader();
        example.signal(&leader, Signal::KILL);
        let before = *completed.borrow();
        eventually("the remaining nodes accept writes", || {
            *completed.borrow() >= before + WRITES_PER_OUTAGE
        });
        let output = example.run(&["restart", &leader]);
        assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tab_sees_every_write_in_order_while_leaders_are_killed() {
    let example = std::sync::Arc::new(ExampleDeployment::up("cluster"));
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/", example.url(0)));
    browser.run(WATCH_SCRIPT);
    browser.wait("the streams", "streams.every(({ opened }) => opened > 0)");

    let (stop, (count, completed)) = (CancellationToken::new(), watch::channel(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (example, stop, count) = (example.clone(), stop.clone(), count.clone());
        writers.spawn(async move { write(writer, &example, stop, count).await });
    }
    tokio::task::block_in_place(|| kill_leaders(&example, &completed));
    stop.cancel();
    let mut written = writers.join_all().await.concat();
    written.sort();

    browser.wait(
        "all writes",
        &format!("streams.every(({{ seen }}) => seen.size >= {})", written.len()),
    );
    for stream in 0..3 {
        let seen = browser.run(&format!("return [...streams[{stream}].seen]"));
        let seen = seen
            .as_array()
            .expect("a list")
            .iter()
            .map(|change| (change[1].as_u64(), change[0].as_str()));
        let mismatch = seen
            .zip(&written)
            .find(|(seen, (revision, key))| *seen != (Some(*revision), Some(key.as_str())));
        assert_eq!(
            mismatch, None,
            "stream {stream}: the first change that differs from what was written"
        );
    }
    assert_eq!(
        browser.run("return streams.map(({ seen }) => seen.size)"),
        Value::from(vec![written.len(); 3])
    );
    let opened = browser.run("return streams.reduce((sum, { opened }) => sum + opened, 0)");
    assert!(opened.as_u64() > Some(3), "no stream was interrupted: {opened}");
}
