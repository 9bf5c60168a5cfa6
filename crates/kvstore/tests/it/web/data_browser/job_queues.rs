//! Tests how the Overview page shows the job queues of the client libraries.

use serde_json::json;

use super::{
    access::{ROOT_TOKEN, open_as},
    assert_no_errors_or_external_requests, import,
    overview::{open_overview, wait_in},
    wait_for,
};
use crate::{
    support::{
        chromium::Browser,
        running::{ServerProcess, eventually, expect_exit},
    },
    web::browser::run_example,
};

fn job_key(queue: &str, id: u32) -> String {
    format!("queue:{queue}:due:2030-01-01T00:00:00.000Z:{id}")
}

#[test]
fn queues_of_the_client_are_shown_with_their_growth_and_names_as_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);

    // The real client adds the jobs, so this test fails if the layout of its keys changes.
    let program = format!(
        "import {{ KvStore }} from '@kvstore/client';
         const kv = new KvStore({:?});
         await kv.batch(Array.from({{ length: 150 }}, (_, task) => kv.queue('mail').item(task)));
         await kv.queue('<img>').add('later', {{ delayMs: 60000 }});",
        server.url
    );
    run_example("javascript", &program, "");
    import(&server, ["queue:mail:failed:1", "queue:mail:active:2", "queue:other"].map(Into::into));

    let browser = open_overview(&server);
    wait_in(&browser, "#queues", "queue:mail job queue 150 0 queue:<img> job queue 1 0");
    assert_eq!(browser.run("return document.querySelectorAll('#queues tbody tr').length"), 2);
    assert_eq!(browser.run("return document.querySelectorAll('main img').length"), 0);

    // A queue that appears later moves to the top while it grows.
    let mut id = 0;
    eventually("the growing queue is in the first row", || {
        id += 1;
        import(&server, [job_key("new", id)]);
        let name = "document.querySelector('#queues tbody tr:first-child:has(.growing) a')";
        browser.run(&format!("return {name}?.innerText ?? ''")) == "queue:new"
    });
    browser.screenshot("overview-job-queues");

    // One script finds and clicks the link, because the rows can change places at any time.
    browser.run("document.querySelector('#queues a[title=\"queue:mail\"]').click()");
    wait_in(&browser, "#total", "150 keys");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn very_long_queue_shows_a_minimum_and_hides_no_other_queue() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import(&server, (0..50_001).map(|id| job_key("long", id)));
    import(&server, [job_key("short", 0)]);

    let browser = open_overview(&server);
    wait_in(&browser, "#queues", "queue:long job queue 50,000+ – queue:short job queue 1 ");
    wait_in(&browser, "#queues", "A length that ends in + is a minimum");

    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn limited_token_sees_only_its_queues_and_is_told_so() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    for key in [job_key("mail", 0), job_key("private", 0), format!("team/{}", job_key("own", 0))] {
        expect_exit(&server.client(&["put", &key, "1", "--token", ROOT_TOKEN], b""), 0);
    }

    let browser = Browser::start();
    let open_overview_as = |name: &str, prefixes: &[&str]| {
        open_as(&browser, &server, name, &json!([{ "rights": ["read"], "prefixes": prefixes }]));
        wait_for(&browser, name);
        browser.click("#overview-link");
    };
    let omission = "Job queues that this token cannot read are not shown.";

    open_overview_as("one-queue", &["queue:mail:"]);
    wait_in(&browser, "#queues", "queue:mail job queue 1 ");
    wait_in(&browser, "#queues", omission);
    assert_eq!(browser.run("return document.body.innerText.includes('private')"), false);

    open_overview_as("no-queue", &["a/", "b/"]);
    wait_in(&browser, "#queues", &format!("No queues or collections were found. {omission}"));

    open_overview_as("one-folder", &["team/"]);
    wait_in(&browser, "#queues", "team/queue:own job queue 1 ");

    // A request for keys that a token cannot read would have logged a 403.
    assert_no_errors_or_external_requests(&browser, &server, "401");
    drop(browser);
    server.stop();
}
