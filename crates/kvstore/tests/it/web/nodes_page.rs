//! The page of nodes in the data browser.

use crate::support::{
    chromium::Browser,
    cluster_nodes::Nodes,
    running::{Server, eventually, expect_exit},
};

const ROWS: &str = "[...document.querySelectorAll('#nodes-list tr')]";

fn fits(browser: &Browser) -> bool {
    browser.run("return document.documentElement.scrollWidth <= innerWidth") == true
}

#[test]
fn a_lost_node_stands_out_with_the_command_that_replaces_it() {
    let nodes = Nodes::new(4);
    let mut running: Vec<_> = (0..3).map(|node| nodes.start(node, &[0, 1, 2])).collect();
    eventually("the cluster is made", || {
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
            "return document.querySelector('#nodes-list .tag').parentElement.firstChild.textContent"
        ),
        nodes.address(0)
    );
    assert_eq!(
        browser.run(&format!(
            "return {ROWS}.filter((row) => row.cells[1].textContent === 'leader').length"
        )),
        1
    );
    browser.picture("nodes");

    let lost = nodes.address(2);
    drop(running.remove(2));
    browser.wait("the lost node", &format!("{ROWS}.some((row) => row.classList.contains('lost') && row.innerText.includes({lost:?}))"));
    browser.wait("the command", "document.querySelector('#nodes-lost code') !== null");
    browser.picture("nodes-lost");
    browser.prefer("dark");
    browser.picture("nodes-lost-dark");
    browser.resize(400, 900);
    assert!(fits(&browser), "it fits on a telephone");
    browser.picture("nodes-lost-narrow");

    // The command does what the page says.
    let new = nodes.start(3, &[0, 1, 3]);
    let command = browser.run("return document.querySelector('#nodes-lost code').innerText");
    let command = command.as_str().expect("a command").replace("NEW_NODE_URL", &new.url);
    let arguments: Vec<_> = command.split(' ').skip(1).collect();
    expect_exit(&running[0].client(&arguments, b""), 0);
    browser.wait(
        "no lost node",
        "document.querySelector('#nodes-lost code') === null && document.querySelector('#nodes-list .lost') === null",
    );

    running.remove(1);
    drop(new);
    browser.wait("the reason", "document.getElementById('nodes-problem').innerText.includes('A majority of the nodes is gone')");
    assert_eq!(
        browser.run("return document.querySelector('#nodes-lost code')"),
        serde_json::Value::Null,
        "nobody could take a node in"
    );
    browser.picture("nodes-majority");
}

#[test]
fn a_single_node_has_no_page_of_nodes() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path(), &[]);
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/", server.url));
    browser.wait("its health", "document.getElementById('health').innerText.startsWith('healthy')");
    assert_eq!(browser.run("return document.getElementById('nodes-link').hidden"), true);
    browser.open(&format!("{}/kv-store/admin/#nodes", server.url));
    browser.wait(
        "the reason",
        "document.getElementById('nodes-problem').innerText === 'This node is not in a cluster.'",
    );
    drop(browser);
    server.stop();
}
