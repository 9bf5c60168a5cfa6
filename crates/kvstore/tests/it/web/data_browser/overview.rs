//! Tests the Overview page and its Redis console.

use serde_json::json;

use super::{
    access::{ROOT_TOKEN, open_as},
    assert_no_errors_or_external_requests, import, keys, wait_for,
};
use crate::support::{
    chromium::Browser,
    resp_client::RespClient,
    running::{ServerProcess, eventually, expect_exit},
};

const MARKUP: &str = "<img>";

pub(super) fn open_overview(server: &ServerProcess) -> Browser {
    let browser = Browser::start();
    browser.open(&format!("{}/kv-store/admin/#overview", server.url));
    browser
}

#[track_caller]
pub(super) fn wait_in(browser: &Browser, selector: &str, text: &str) {
    let shown = format!("document.querySelector({selector:?})?.innerText.replace(/\\s+/g, ' ')");
    browser.wait(&format!("{text} in {selector}"), &format!("{shown}.includes({text:?})"));
}

fn submit(browser: &Browser, line: &str) {
    browser.paste_into("#command", line);
    browser.click("#run");
}

#[track_caller]
fn wait_for_reply(browser: &Browser, reply: &str) {
    wait_in(browser, ".transcript > :last-child", reply);
}

#[test]
fn page_shows_space_growth_and_slow_clients_with_markup_as_text() {
    let dir = tempfile::tempdir().expect("a directory");
    let server =
        ServerProcess::start(dir.path(), &["--redis-listen", "127.0.0.1:0", "--slow-log-ms", "0"]);
    // This folder spans two pages of the scan.
    import(&server, (0..10_001).map(|number| format!("users/{number}")));
    let mut wire = RespClient::connect(&server);
    let push = format!("RPUSH {MARKUP}:jobs job");
    wire.query(&format!(
        "CLIENT SETNAME {MARKUP}worker; HSET profile name Augusta-Ada-King-of-Lovelace; {push}"
    ));
    let browser = open_overview(&server);
    wait_in(&browser, "#space tbody tr", "10,001 10,001");
    wait_in(&browser, "#largest", "profile JSON");
    wait_in(&browser, "#queues", &format!("{MARKUP}:jobs list 1"));
    wire.query(&push);
    wait_in(&browser, "#queues", "list 2 ");
    eventually("the page shows the growth and the Redis rate", || {
        wire.query(&push);
        browser.run(
            "return document.querySelector('.growing') !== null
               && parseFloat(document.querySelector('#rates li + li strong').innerText) > 0",
        ) == true
    });
    wait_in(&browser, "#slow-log", &format!("{MARKUP}:jobs {MARKUP}worker 127.0.0.1:"));
    let latencies = "[...document.querySelectorAll('#latency strong')].map((at) => at.innerText)";
    let has_two_digits = r"(shown) => /^(0\.0*)?\d\.?\d?0* m?s$/.test(shown)";
    browser.wait("latencies with two digits", &format!("{latencies}.every({has_two_digits})"));
    browser.screenshot("overview");
    browser.click("#space tr + tr button");
    wait_in(&browser, "#space", &format!("in 1 key under {MARKUP}:"));
    assert_eq!(browser.run("return document.querySelectorAll('main img').length"), 0);
    browser.resize(390, 800);
    browser.wait(
        "the page to fit on a phone screen",
        "[...document.querySelectorAll('html, main')].every((one) => one.scrollWidth <= innerWidth)",
    );

    // Fixed samples check the arithmetic. Watchers must not affect the latency, and a restart must
    // not appear as a negative rate. If ten requests of over 1 s total 11 s, none took over 2 s.
    let points = browser.run(
        r#"return import('../assets/admin/overview/metrics.js').then(({ record }) => {
          const text = ([count, sum]) => [
            `kvstore_requests_total{operation="batch",status="200"} ${count}`,
            `kvstore_refusals_total{reason="disk_full"} ${count / 10}`,
            `kvstore_request_duration_seconds_sum{operation="batch"} ${sum}`,
            ...[['batch', 1, 0], ['batch', 101, count], ['batch', '+Inf', count], ['changes', '+Inf', count]]
              .map(([name, le, value]) => `kvstore_request_duration_seconds_bucket{operation="${name}",le="${le}"} ${value}`),
          ].join('\n');
          const { points } = [[100, 5000], [200, 10000], [0, 0], [10, 11]]
            .reduce((history, totals, at) => record(history, text(totals), 2 * at), undefined);
          return points.slice(1).map((point) => [point.http, point.httpLatency, point.rejected, point.reasons]);
        })"#,
    );
    assert_eq!(
        points,
        json!([[50, 100, 5, ["disk_full"]], [null, null, null, null], [5, 2, 0.5, ["disk_full"]]])
    );
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop((browser, wire));
    server.stop();
}

#[test]
fn page_shows_the_cache_hit_rate_of_the_last_minute() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &["--redis-listen", "127.0.0.1:0"]);
    let mut wire = RespClient::connect(&server);
    let browser = open_overview(&server);

    // A key that was never read is a miss.
    let mut numbers = 0..;
    eventually("the page shows the misses", || {
        let keys = numbers.by_ref().take(100).map(|number| format!(" key:{number}"));
        wire.query(&format!("MGET{}", keys.collect::<String>()));
        browser.run(
            "const titles = [...document.querySelectorAll('.summary dt')];
             const title = titles.find((title) => title.innerText === 'Reads from RAM');
             return parseFloat(title?.nextElementSibling.innerText) < 10",
        ) == true
    });

    let rates = browser.run(
        r"return import('../assets/admin/overview/metrics.js').then(({ record, cacheHitRate }) =>
          ['kvstore_entry_cache', 'kvstore_cache'].map((name) => {
            const text = (hits, misses) => `${name}_hits_total ${hits}\n${name}_misses_total ${misses}`;
            let history = record(undefined, text(500, 500), 0);
            const rates = [];
            for (let time = 2; time <= 62; time += 2) {
              history = record(history, text(530, 510), time);
              rates.push(cacheHitRate(history.points));
            }
            return [rates[0], rates.at(-2), rates.at(-1)];
          }))",
    );
    assert_eq!(rates, json!([[0.75, 0.75, null], [0.75, 0.75, null]]));
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop((browser, wire));
    server.stop();
}

#[test]
fn growing_queue_is_listed_before_longer_collections() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &["--redis-listen", "127.0.0.1:0"]);
    // The queue and the sets are on different pages of the scan.
    import(&server, (0..10_000).map(|number| format!("many/{number}")));
    let mut wire = RespClient::connect(&server);
    let members: String = (0..3_000).map(|number| format!(" {number}")).collect();
    for number in 0..11 {
        wire.query(&format!("SADD set:{number}{members}; RPUSH done:{number}{members}"));
    }
    wire.query(
        "XADD events * a 1; XGROUP CREATE events g 0; XREADGROUP GROUP g c STREAMS events >",
    );
    wire.query(&format!("RPUSH jobs{}", " job".repeat(100)));
    let browser = open_overview(&server);
    wait_in(&browser, "#queues", "set:0 set 3,000");
    wait_in(&browser, "#queues", "events stream 1 1 pending");
    eventually("the growing queue is in the first row", || {
        wire.query("RPUSH jobs job");
        browser.run("return document.querySelector('#queues tbody a').innerText") == "jobs"
    });
    browser.screenshot("overview-queues");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop((browser, wire));
    server.stop();
}

#[test]
fn console_runs_commands_and_asks_before_a_flush() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = open_overview(&server);
    for (line, reply) in [
        ("INCRBY kept 9007199254740993", "(integer) 9007199254740993"),
        ("select 2", "OK"),
        (r#"RPUSH jobs '<img> a' "\xc3\xa4""#, "(integer) 2"),
        ("LRANGE jobs 0 -1", r#"1) "<img> a" 2) "ä""#),
        ("GET jobs", "(error) WRONGTYPE"),
        ("DEL jobs \"open", "The quotes are unbalanced."),
    ] {
        submit(&browser, line);
        wait_for_reply(&browser, reply);
    }
    for line in [" \"FlushAll\" async", "EVAL \"redis.call('flushdb')\" 0"] {
        submit(&browser, line);
        wait_for(&browser, "This page cannot undo a flush.");
        browser.click("#ask [value=cancel]");
        wait_for_reply(&browser, "(canceled)");
    }
    submit(&browser, "flushdb");
    wait_for(&browser, "Delete all keys in database 2?");
    assert_eq!(keys(&server), "db2:jobs\nkept\n");
    browser.type_into("#answer", "flush");
    browser.click("#ask-ok");
    wait_for_reply(&browser, "OK");
    assert_eq!(keys(&server), "kept\n");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn limited_token_sees_its_own_keys_and_the_missing_permissions() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start_with(dir.path(), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    for key in ["team/plan", "private/plan"] {
        expect_exit(&server.client(&["put", key, key, "--token", ROOT_TOKEN], b""), 0);
    }
    let browser = Browser::start();
    open_as(&browser, &server, "reader", &json!([{ "rights": ["read"], "prefixes": ["team/"] }]));
    wait_for(&browser, "team/plan");
    browser.click("#overview-link");
    wait_in(&browser, "#space", "in 1 key under team/");
    wait_in(&browser, "#rates", "the metrics permission");
    wait_in(&browser, "#slow-log", "the admin permission");
    submit(&browser, "GET private/plan");
    wait_for_reply(&browser, "(error) NOPERM");
    // A request for the metrics or the slow log would have logged a 403.
    assert_no_errors_or_external_requests(&browser, &server, "401");
    drop(browser);
    server.stop();
}

#[test]
fn console_keeps_its_database_history_and_line_during_a_visit_to_the_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    let browser = open_overview(&server);
    submit(&browser, "SELECT 2");
    wait_for_reply(&browser, "OK");
    browser.type_into("#command", "SET a 1");

    browser.click("#keys-link");
    wait_for(&browser, "No keys here yet");
    browser.click("#overview-link");
    wait_in(&browser, ".transcript", "SELECT 2");

    // These are WebDriver's codes for the arrow keys that lead up and down.
    browser.click("#command");
    browser.press("\u{e013}\u{e015}");
    browser.click("#run");
    eventually("the command runs in database 2", || keys(&server) == "db2:a\n");
}

#[test]
fn page_shows_the_size_of_the_evictable_keys() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--redis-listen", "127.0.0.1:0", "--cache-prefix", "a:", "--cache-max-mb", "1"];
    let server = ServerProcess::start(dir.path(), &flags);
    RespClient::connect(&server).call(&[b"SET", b"a:large", &vec![1; 2 << 20]]);

    let browser = open_overview(&server);
    browser.wait(
        "the page shows the eviction",
        r"/Evictable keys\s+0 \w+\s+Limit 1(\.0)? Mi?B, 1 key evicted/u
            .test(document.querySelector('.summary').innerText)",
    );
    assert_no_errors_or_external_requests(&browser, &server, "");
}
