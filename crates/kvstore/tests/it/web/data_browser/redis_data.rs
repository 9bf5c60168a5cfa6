//! Tests how the data browser shows data that Redis clients wrote: databases, types, separators,
//! binary names and pattern searches.

use serde_json::json;

use super::{
    assert_no_errors_or_external_requests, click_row, import, import_items, list::wait_for_row,
    open, wait_for,
};
use crate::support::{
    backend::{Backend, test_each_backend},
    chromium::Browser,
    resp_client::{RespClient, start},
    running::ServerProcess,
};

test_each_backend!(selector_shows_one_database_and_is_kept_in_the_url);

/// Waits until the list has exactly these rows.
#[track_caller]
fn wait_for_rows(browser: &Browser, names: &[&str]) {
    wait_for_texts(browser, "#list .name a", names);
}

#[track_caller]
fn wait_for_texts(browser: &Browser, selector: &str, texts: &[&str]) {
    let shown = format!(
        "[...document.querySelectorAll({selector:?})].map((element) => element.textContent.trim())"
    );
    browser.wait(
        &format!("{texts:?} in {selector}"),
        &format!("{shown}.join('|') === {}", json!(texts.join("|"))),
    );
}

#[track_caller]
fn wait_for_field(browser: &Browser, id: &str, value: &str) {
    browser.wait(value, &format!("document.getElementById({id:?})?.value === {}", json!(value)));
}

fn has_element(browser: &Browser, id: &str) -> bool {
    browser.run(&format!("return document.getElementById({id:?}) !== null")) == true
}

/// Runs one command from a script, because Lua strings can contain any byte as `\DDD`.
fn call(wire: &mut RespClient, arguments: &str) -> String {
    wire.query(&format!("EVAL return(redis.call({arguments})) 0"))
}

fn selector_shows_one_database_and_is_kept_in_the_url(backend: Backend) {
    let (server, _storage) = backend.start(&["--redis-listen", "127.0.0.1:0"]);
    let (mut wire, browser) = (RespClient::connect(&server), Browser::start());
    // All of these keys belong to database 0. They sort before, between and after the `dbN:`
    // prefixes under which the other databases store their keys.
    wire.query("MSET a 1 db16:x 1 db2x 1 z 1");
    open(&browser, &server);
    wait_for_rows(&browser, &["db16:", "a", "db2x", "z"]);
    assert!(!has_element(&browser, "database"), "all keys are in database 0");

    wire.query("SELECT 10; SET files/a 1");
    // Database 2 fills more than a page of the list.
    import(&server, (0..250).map(|number| format!("db2:job:{number}")));
    let options = ["All databases", "Database 0", "Database 2", "Database 10"];
    wait_for_texts(&browser, "#database option", &options);
    browser.click("#database option[value='10']");
    wait_for_rows(&browser, &["files/"]);
    browser.click("#database option[value='2']");
    click_row(&browser, "job:");
    wait_for_texts(&browser, "#path a", &["All keys", "job"]);
    wait_for_texts(&browser, "#total", &["250 keys"]);

    browser.click("#database option[value='0']");
    wait_for_rows(&browser, &["db16:", "a", "db2x", "z"]);
    browser.click("#delimiter option[value='']");
    wait_for_rows(&browser, &["a", "db16:x", "db2x", "z"]);
    browser.click("#order option[value=reverse]");
    wait_for_rows(&browser, &["z", "db2x", "db16:x", "a"]);
    browser.open_tab(browser.run("return location.href").as_str().expect("a link"));
    wait_for_field(&browser, "database", "0");
    wait_for_texts(&browser, "#database option", &options);
    wire.query("SET hidden 1; SELECT 0; SET b 1");
    wait_for_rows(&browser, &["z", "db2x", "db16:x", "b", "a"]);
    wait_for_texts(&browser, "#total", &["5 keys"]);
    assert!(!has_element(&browser, "delete-range"), "a range delete would include other databases");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn separator_follows_the_data_and_search_accepts_patterns() {
    let (server, _dir) = start(&[]);
    let (mut wire, browser) = (RespClient::connect(&server), Browser::start());
    open(&browser, &server);
    wait_for(&browser, "No keys here yet");
    wire.query("MSET user:1:name a user:1:mail b user:2:name c superuser:1 d a:b/c e");
    wait_for_rows(&browser, &["a:", "superuser:", "user:"]);
    wait_for_field(&browser, "delimiter", ":");

    browser.paste_into("#search", "user:*");
    wait_for_rows(&browser, &["user:1:mail", "user:1:name", "user:2:name"]);
    browser.paste_into("#search", "*:*:name");
    wait_for_rows(&browser, &["user:1:name", "user:2:name"]);
    assert!(!has_element(&browser, "delete-range"), "a range delete would ignore the pattern");
    browser.paste_into("#search", "user:?");
    wait_for(&browser, "its only wildcard is *.");
    browser.paste_into("#search", "er:1");
    wait_for_rows(&browser, &["superuser:1", "user:1:mail", "user:1:name"]);
    browser.paste_into("#search", "user");
    wait_for(&browser, "5 found");
    wire.query("DEL user:1:mail");
    wait_for_rows(&browser, &["user:", "superuser:1", "user:1:name", "user:2:name"]);

    // The page infers the folder separator from the key names. The colons in the timestamps must not
    // split the folder `logs/`.
    wire.query("FLUSHALL; MSET logs/10:00 a logs/11:00 b user:1 c");
    browser.open_tab(&format!("{}/kv-store/admin/#o=newest", server.url));
    wait_for_rows(&browser, &["logs/", "user:"]);
    browser.click("#delimiter option[value='']");
    wait_for_rows(&browser, &["user:1", "logs/11:00", "logs/10:00"]);
    wire.query("PUBLISH chat hello; SET z 1; PUBLISH chat again");
    wait_for_rows(&browser, &["z", "user:1", "logs/11:00", "logs/10:00"]);
    wait_for_texts(&browser, "#total", &["4 keys"]);
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn binary_names_are_readable_and_survive_editing() {
    let (server, _dir) = start(&[]);
    let (mut wire, browser) = (RespClient::connect(&server), Browser::start());
    call(&mut wire, r"'MSET','\255:\129\130','bytes','\255:\\x81\\x82','literal'");
    call(&mut wire, r"'HSET','\255:hash','\128','\0\172','path','C:\\x81'");
    open(&browser, &server);
    click_row(&browser, r"\xff:");
    wait_for_rows(&browser, &[r"\x81\x82", "hash", r"\x81\x82"]);
    wait_for_texts(&browser, "#path .byte, #list .name .byte", &[r"\xff", r"\x81\x82"]);
    wait_for_row(&browser, "hash", r#"{"\x80":"\x00\xac","path":"C:\\x81"}"#);

    click_row(&browser, "hash");
    wait_for_field(
        &browser,
        "text",
        "{\n  \"\\x80\": \"\\x00\\xac\",\n  \"path\": \"C:\\\\x81\"\n}",
    );
    browser.paste_into("#text", r#"{"\x80": "\x00\xac\xfe", "path": "C:\\x81"}"#);
    browser.click("#save");
    wait_for(&browser, "version 2");
    let is_saved = r"EVAL return(redis.call('HGET','\255:hash','\128')=='\0\172\254') 0";
    assert_eq!(wire.query(is_saved), ":1");
    assert_eq!(call(&mut wire, r"'HSTRLEN','\255:hash','path'"), ":6");

    for (search, value, typed, renamed) in [
        (r"\x81", "bytes", r"\xff:\x81\x82", r"'\255:\129\130\195\169'"),
        (r"\x5cx81", "literal", r"\xff:\x5cx81\x5cx82", r"'\255:\\x81\\x82\195\169'"),
    ] {
        browser.paste_into("#search", search);
        wait_for_texts(&browser, "#list .preview[role=cell]", &[value]);
        click_row(&browser, r"\x81\x82");
        wait_for_field(&browser, "text", value);
        wait_for_texts(&browser, "#value-title", &[r"\xff:\x81\x82"]);
        assert_eq!(browser.run("return document.title"), format!("{typed} · kvstore"));
        browser.click("#key-menu summary");
        browser.click("#rename");
        wait_for_field(&browser, "answer", typed);
        browser.paste_into("#answer", &format!(r"{typed}\xc3\xa9"));
        browser.click("#ask-ok");
        wait_for_texts(&browser, "#value-title", &[r"\xff:\x81\x82é"]);
        assert_eq!(call(&mut wire, &format!("'GET',{renamed}")), value);
    }
    browser.click("#key-menu summary");
    browser.click("#delete");
    wait_for_texts(&browser, "#ask .byte", &[r"\xff"]);
    browser.click("#ask button[value=cancel]");
    browser.click("#new");
    wait_for_field(&browser, "key", r"\xff:");
    browser.click("#save");
    wait_for_texts(&browser, "#value-title", &[r"\xff:"]);
    assert_eq!(call(&mut wire, r"'EXISTS','\255:'"), ":1");
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn types_and_binary_formats_are_named() {
    let (server, _dir) = start(&[]);
    let (mut wire, browser) = (RespClient::connect(&server), Browser::start());
    wire.query("HSET h f v; RPUSH l a; SADD s a; XADD x * f v; ZADD z 1 a; INCR n; SET t {}");
    call(&mut wire, r"'MSET','gz','\31\139\8','java','\172\237\0\5','py','\128\4N.','rb','\4\8T'");
    import_items(&server, &[json!({ "key": "array", "value": [1] })]);
    open(&browser, &server);
    for (name, row, label) in [
        ("array", "JSON [1]", "JSON"),
        ("h", "JSON object {", "JSON object"),
        ("l", "list 1 element", "list"),
        ("s", "set 1 member", "set"),
        ("x", "stream 1 entry", "stream"),
        ("z", "sorted set 1 member", "sorted set"),
        ("n", "number 1", "number"),
        ("t", "text {}", "text"),
    ] {
        wait_for_row(&browser, name, row);
        click_row(&browser, name);
        wait_for_texts(&browser, "#value-title, #value-type", &[name, label]);
    }
    for (name, format) in [
        ("gz", "gzip"),
        ("java", "Java serialization"),
        ("py", "Python pickle"),
        ("rb", "Ruby Marshal"),
    ] {
        wait_for_row(&browser, name, &format!("binary {format}"));
        click_row(&browser, name);
        wait_for_texts(&browser, "#format strong", &[format]);
    }
    assert_no_errors_or_external_requests(&browser, &server, "");
    drop(browser);
    server.stop();
}

#[test]
fn document_written_over_http_is_not_labeled_as_a_hash() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);
    import_items(&server, &[json!({ "key": "user", "value": { "name": "Ada" } })]);

    let browser = Browser::start();
    open(&browser, &server);
    click_row(&browser, "user");
    wait_for_texts(&browser, "#list .key .type, #value-type", &["JSON object", "JSON object"]);
    assert_eq!(browser.run("return /hash|redis/i.test(document.body.innerText)"), false);

    drop(browser);
    server.stop();
}

#[test]
fn both_separators_group_keys_across_pages() {
    let (server, _dir) = start(&[]);
    // Each large folder fills several pages of the listing for the other separator.
    let large = (0..450).flat_map(|number| [format!("b:{number}/x"), format!("d/{number}:x")]);
    import(&server, large.chain(["a", "c", "c:", "e:1", "f"].map(str::to_owned)));
    let browser = Browser::start();
    open(&browser, &server);
    wait_for_rows(&browser, &["b:", "d/", "e:", "a", "c", "c:", "f"]);

    browser.click("#order [value=reverse]");
    wait_for_rows(&browser, &["e:", "d/", "b:", "f", "c:", "c", "a"]);

    import(&server, ["g/1", "h:1"].map(str::to_owned));
    wait_for_rows(&browser, &["h:", "g/", "e:", "d/", "b:", "f", "c:", "c", "a"]);
}
