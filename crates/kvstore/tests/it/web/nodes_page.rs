//! Tests the data browser's page of cluster nodes.

use crate::support::{
    chromium::Browser,
    cluster_nodes::TestCluster,
    running::{ServerProcess, eventually, expect_exit},
};

const ROWS: &str = "[...document.querySelectorAll('#nodes-list tr')]";

fn fits_viewport(browser: &Browser) -> bool {
    browser.run("return document.documentElement.scrollWidth <= innerWidth") == true
}

#[test]
fn lost_node_is_highlighted_with_a_working_replace_command() {
    let nodes = TestCluster::with_failovers(4);
    let mut running: Vec<_> = (0..3).map(|node| nodes.spawn(node, &[0, 1, 2], &[])).collect();
    eventually("the cluster accepts writes", || {
        running[0].client(&["put", "a", "1"], b"").status.success()
    });
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/", running[0].url));
    browser.wait("the link", "!document.getElementById('nodes-link').hidden");
    browser.wait("a preview", "document.querySelector('.key .preview')?.innerText === '1'");
    browser.click("#nodes-link");
    browser.wait(
        "three nodes",
        &format!("{ROWS}.length === 3 && !{ROWS}.some((row) => row.classList.contains('lost'))"),
    );
    assert_eq!(
        browser.run(
            "return document.querySelector('#nodes-list \
             .tag').parentElement.firstChild.textContent"
        ),
        nodes.address(0)
    );
    assert_eq!(
        browser.run(&format!(
            "return {ROWS}.filter((row) => row.cells[1].textContent === 'leader').length"
        )),
        1
    );
    browser.screenshot("nodes");

    let lost = nodes.address(2);
    drop(running.remove(2));
    browser.wait(
        "the lost node",
        &format!(
            "{ROWS}.some((row) => row.classList.contains('lost') && \
             row.innerText.includes({lost:?}))"
        ),
    );
    browser.wait("the command", "document.querySelector('#nodes-lost code') !== null");
    browser.screenshot("nodes-lost");
    browser.set_color_scheme("dark");
    browser.screenshot("nodes-lost-dark");
    browser.resize(400, 900);
    assert!(fits_viewport(&browser), "the page must fit on a phone screen");
    browser.screenshot("nodes-lost-narrow");

    // Check that the command shown on the page works.
    let new = nodes.spawn(3, &[0, 1, 3], &[]);
    let command = browser.run("return document.querySelector('#nodes-lost code').innerText");
    let command = command.as_str().expect("a command").replace("NEW_NODE_URL", &new.url);
    let arguments: Vec<_> = command.split(' ').skip(1).collect();
    expect_exit(&running[0].client(&arguments, b""), 0);
    browser.wait(
        "no lost node",
        "document.querySelector('#nodes-lost code') === null && \
         document.querySelector('#nodes-list .lost') === null",
    );

    running.remove(1);
    drop(new);
    browser.wait(
        "the reason",
        "document.getElementById('nodes-problem').innerText.includes('A majority of the nodes is \
         down')",
    );
    assert_eq!(
        browser.run("return document.querySelector('#nodes-lost code')"),
        serde_json::Value::Null,
        "a node cannot be replaced without a quorum, so no command may be shown"
    );
    browser.screenshot("nodes-majority");
}

#[test]
fn single_node_has_no_nodes_page() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/", server.url));
    browser.wait(
        "the health status",
        "document.getElementById('health').innerText.startsWith('healthy')",
    );
    assert_eq!(browser.run("return document.getElementById('nodes-link').hidden"), true);
    browser.open(&format!("{}/kv-store/admin/#nodes", server.url));
    browser.wait(
        "the reason",
        "document.getElementById('nodes-problem').innerText === 'This node is not in a cluster.'",
    );
    drop(browser);
    server.stop();
}
