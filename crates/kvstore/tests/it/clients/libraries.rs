//! Runs the test suites of the JavaScript and Python clients, and runs the test cases that all
//! clients share against the Rust client.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "test helpers may panic, just like tests"
)]

use std::{
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_client::{
    BatchItem, Client, ClientError, DeleteOptions, Entry, PageQuery, PatchOptions, PutOptions,
};
use kvstore_testkit::{ChildProcess, free_port, installed_packages};
use kvstore_types::{Condition, Edit, Expiry, Key, MediaType, Revision, Ttl};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::support::{
    backend::TestDatabase,
    chromium::Browser,
    running::{ServerProcess, eventually, expect_exit, run},
};

/// Returns the absolute path of a file or directory under `clients/`.
pub(crate) fn client_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../clients")
        .join(name)
        .canonicalize()
        .expect("the path exists")
}

/// Returns a virtual environment with the dependencies of the Python client.
pub(crate) fn python_environment() -> PathBuf {
    installed_packages("clients-python").expect("packages")
}

#[test]
fn javascript_client_test_suite_passes() {
    let mut command = Command::new("bash");
    command.args(["-c", "exec node --test test/*.test.js"]).current_dir(client_path("js"));
    command.env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"));
    expect_exit(&run(command, b""), 0);
}

/// Runs the client's change feed tests again, this time on PostgreSQL. They are selected by name.
#[test]
fn javascript_client_follows_the_change_feed_on_postgres() {
    let mut command = kvstore_testkit::program("node");
    command.args(["--test", "--test-reporter=tap", "--test-name-pattern=watch|live list|links"]);
    command.args(["kvstore", "outages", "patterns"].map(|name| format!("test/{name}.test.js")));
    command.current_dir(client_path("js")).env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"));
    command.env("KVSTORE_TEST_POSTGRES", TestDatabase::create().url);
    let report = expect_exit(&run(command, b""), 0);
    assert!(!report.contains("\n# pass 0\n"), "no test was selected: {report}");
}

#[test]
fn python_client_test_suite_passes() {
    run_python_suite(&python_environment());
}

#[test]
fn oldest_python_test_suite_passes() {
    run_python_suite(&installed_packages("python-oldest").expect("packages"));
}

#[test]
fn newest_python_test_suite_passes() {
    run_python_suite(&installed_packages("python-newest").expect("packages"));
}

fn run_python_suite(environment: &Path) {
    let mut command = Command::new(environment.join("bin/python"));
    command.args(["-m", "unittest"]).current_dir(client_path("python"));
    command.env("KVSTORE", env!("CARGO_BIN_EXE_kvstore")).env("PYTHONDONTWRITEBYTECODE", "1");
    expect_exit(&run(command, b""), 0);
}

/// Runs the client's change feed tests again, this time on PostgreSQL. They are selected by name.
#[test]
fn python_client_follows_the_change_feed_on_postgres() {
    let mut command = Command::new(python_environment().join("bin/python"));
    command.args(["-m", "unittest", "-k", "watch", "-k", "live_list", "-k", "links"]);
    command.current_dir(client_path("python"));
    command.env("KVSTORE", env!("CARGO_BIN_EXE_kvstore")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("KVSTORE_TEST_POSTGRES", TestDatabase::create().url);
    let output = run(command, b"");
    expect_exit(&output, 0);
    assert!(!String::from_utf8_lossy(&output.stderr).contains("Ran 0 "), "no test was selected");
}

#[test]
fn cross_origin_page_uses_the_client_without_a_build_step() {
    let dir = TempDir::new().expect("a directory");
    let port = free_port().expect("a port");
    let origin = format!("http://127.0.0.1:{port}");
    let server = ServerProcess::start(&dir.path().join("data"), &["--cors-origins", &origin]);
    let mut file_server = kvstore_testkit::program("python3");
    file_server
        .args(["-m", "http.server", "--bind", "127.0.0.1", &port.to_string()])
        .current_dir(client_path("js"));
    let _file_server =
        ChildProcess::start("the file server", file_server, None).expect("the program starts");
    eventually("the files are served", || TcpStream::connect(("127.0.0.1", port)).is_ok());

    let browser = Browser::start();
    browser.open(&format!("{origin}/test/"));
    browser.run(&format!(
        "window.seen = [];
         import('/kvstore.js').then(async ({{ ConditionFailed, KvStore }}) => {{
           const kv = new KvStore('{}');
           await kv.put('page/file', new File(['hello'], 'a.txt', {{ type: 'text/plain' }}), {{ ifAbsent: true }});
           const error = await kv.put('page/file', 1, {{ ifAbsent: true }}).catch((error) => error);
           seen.push(error instanceof ConditionFailed, error.entry.contentType);
           for await (const {{ type, entry }} of kv.watch({{ prefix: 'page/', initial: true }})) seen.push(entry?.value ?? type);
         }}).catch((error) => seen.push(error.message));",
        server.url
    ));
    browser.wait(
        "the existing entries",
        "seen.join() === 'true,text/plain,104,101,108,108,111,current'",
    );
    expect_exit(&server.client(&["put", "page/other", "and more"], b""), 0);
    browser.wait("a change", "seen.at(-1) === 'and more'");
    drop(browser);
    server.stop();
}

/// Batch item fields that the Rust client does not support.
const UNSUPPORTED_BATCH_FIELDS: &[&str] = &["check", "delete", "increment", "merge", "contentType"];
/// Calls that only the JavaScript and Python clients have.
const UNSUPPORTED_CALLS: &[&str] = &["cached", "enqueue", "exists", "hit", "page", "redis"];

fn is_supported(step: &Value) -> bool {
    let mut items = step["args"][0].as_array().into_iter().flatten().filter_map(Value::as_object);
    let is_plain = |item: &Map<String, Value>| {
        UNSUPPORTED_BATCH_FIELDS.iter().all(|name| !item.contains_key(*name))
    };
    !UNSUPPORTED_CALLS.contains(&text(&step["call"])) && items.all(is_plain)
}

#[tokio::test]
async fn rust_client_passes_the_shared_client_cases() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let client = Client::new(&server.url, None).expect("a client");
    let document = std::fs::read(client_path("cases.json")).expect("the cases");
    let cases: Vec<Value> = serde_json::from_slice(&document).expect("JSON");
    let mut supported = 0;
    for case in &cases {
        let steps = case["steps"].as_array().expect("steps");
        if !steps.iter().all(is_supported) {
            continue;
        }
        supported += 1;
        let mut revisions = Map::new();
        for (index, step) in steps.iter().enumerate() {
            let context = format!("{}, step {index}", case["name"]);
            let result = call(&client, step, &revisions).await;
            match (step.get("fails"), &result) {
                (None, Ok(result)) => {
                    if let Some(expected) = step.get("gives") {
                        assert_matches(result, expected, &context);
                    }
                    if let Some(name) = step.get("as") {
                        revisions.insert(text(name).to_owned(), result["revision"].clone());
                    }
                }
                (Some(expected), Err(error)) => assert_fails(error, expected, &context),
                (_, _) => panic!("{context}: {result:?}"),
            }
        }
    }
    assert!(supported >= 11, "the Rust client supports only {supported} of {} cases", cases.len());
    server.stop();
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn key(value: &Value) -> Result<Key, ClientError> {
    Key::new(text(value)).map_err(|error| ClientError::BadAnswer(error.to_string()))
}

fn ttl(seconds: &Value) -> Result<Option<Ttl>, ClientError> {
    seconds
        .as_u64()
        .map(Ttl::from_seconds)
        .transpose()
        .map_err(|error| ClientError::BadAnswer(error.to_string()))
}

fn encode_value(value: &Value) -> (Bytes, Option<MediaType>) {
    match value {
        Value::String(text) => (text.clone().into(), None),
        Value::Object(bytes) if bytes.contains_key("$bytes") => {
            (STANDARD.decode(text(&bytes["$bytes"])).expect("base64").into(), None)
        }
        document => (
            document.to_string().into(),
            Some(MediaType::new(MediaType::JSON).expect("a media type")),
        ),
    }
}

fn condition(options: &Value, revisions: &Map<String, Value>) -> Option<Condition> {
    let revision = options["ifRevision"]["$revision"]
        .as_str()
        .map(|name| Revision(revisions[name].as_u64().expect("a revision")));
    let absent = options["ifAbsent"].as_bool().map(|_| Condition::Absent);
    revision
        .map(Condition::Revision)
        .or(absent)
        .or_else(|| options["ifPresent"].as_bool().map(|_| Condition::Present))
}

/// Converts an entry to the JSON representation that the shared cases use.
fn entry_to_json(entry: &Entry) -> Value {
    let bytes = entry.value.clone().unwrap_or_default();
    let value = match (entry.content_type.as_deref(), std::str::from_utf8(&bytes)) {
        (Some(MediaType::JSON), _) => serde_json::from_slice(&bytes).expect("JSON"),
        (_, Ok(text)) => text.into(),
        (_, Err(_)) => json!({ "$bytes": STANDARD.encode(&bytes) }),
    };
    json!({
        "key": entry.key.as_str(), "value": value, "version": entry.version, "revision": entry.revision.0,
        "contentType": entry.content_type, "expiresAt": entry.expires_at,
    })
}

pub(super) async fn call(
    client: &Client,
    step: &Value,
    revisions: &Map<String, Value>,
) -> Result<Value, ClientError> {
    let (argument, options) = (&step["args"][0], &step["options"]);
    let condition = |options| condition(options, revisions);
    Ok(match text(&step["call"]) {
        "get" => client.get(&key(argument)?).await?.as_ref().map_or(Value::Null, entry_to_json),
        "put" => {
            let (value, implied) = encode_value(&step["args"][1]);
            let media_type = options["contentType"]
                .as_str()
                .map(|name| MediaType::new(name).expect("a media type"))
                .or(implied);
            let expiry = if options["ttl"] == "keep" {
                Expiry::Keep
            } else {
                Expiry::Set(ttl(&options["ttl"])?)
            };
            let options = PutOptions {
                ttl: if let Expiry::Set(ttl) = expiry { ttl } else { None },
                keeps_expiry: expiry == Expiry::Keep,
                media_type,
                condition: condition(options),
                idempotency: None,
            };
            let entry = client.put(&key(argument)?, value.clone(), &options).await?.entry;
            entry_to_json(&Entry { value: Some(value), ..entry })
        }
        "delete" => client
            .delete(
                &key(argument)?,
                &DeleteOptions { condition: condition(options), idempotency: None },
            )
            .await?
            .into(),
        "increment" | "merge" | "touch" => patch(client, step, condition(options)).await?,
        "getMany" => {
            let keys: Vec<_> =
                argument.as_array().expect("keys").iter().map(key).collect::<Result<_, _>>()?;
            client
                .read_many(&keys)
                .await?
                .iter()
                .map(|entry| entry.as_ref().map_or(Value::Null, entry_to_json))
                .collect()
        }
        "batch" => {
            let items = argument.as_array().expect("items").iter().map(|item| {
                Ok(BatchItem {
                    key: key(&item["key"])?,
                    value: encode_value(&item["value"]).0,
                    ttl: ttl(&item["ttl"])?,
                    condition: condition(item),
                })
            });
            client.batch(&items.collect::<Result<Vec<_>, ClientError>>()?, None).await?.count.into()
        }
        "deletePrefix" => client.prefix(text(argument)).delete_next().await?.into(),
        "list" => list(client, options).await?,
        other => panic!("unknown call {other:?}"),
    })
}

async fn patch(
    client: &Client,
    step: &Value,
    condition: Option<Condition>,
) -> Result<Value, ClientError> {
    let (operand, options) = (&step["args"][1], &step["options"]);
    let edit = match (text(&step["call"]), ttl(&options["initialTtl"])?) {
        ("increment", Some(initial_ttl)) => {
            Edit::IncrementFor { by: operand.as_i64().unwrap_or(1), initial_ttl }
        }
        ("increment", None) => Edit::Increment(operand.as_i64().unwrap_or(1)),
        ("merge", _) => Edit::Merge(operand.to_string()),
        (_, _) => Edit::Keep,
    };
    let expiry = match (&edit, ttl(&options["ttl"])?) {
        (Edit::Keep, _) => Expiry::Set(ttl(operand)?),
        (_, Some(ttl)) => Expiry::Set(Some(ttl)),
        (_, None) => Expiry::Keep,
    };
    match client
        .patch(
            &key(&step["args"][0])?,
            &edit,
            expiry,
            &PatchOptions { condition, idempotency: None },
        )
        .await
    {
        Err(error) if error.status() == Some(404) => Ok(Value::Null),
        result => Ok(entry_to_json(&result?.entry)),
    }
}

async fn list(client: &Client, options: &Value) -> Result<Value, ClientError> {
    let key_option = |name: &str| options.get(name).map(key).transpose();
    let limit = options["limit"]
        .as_u64()
        .map_or(usize::MAX, |limit| usize::try_from(limit).expect("a limit"));
    let mut pages = client.pages(&PageQuery {
        prefix: options["prefix"].as_str().map(str::to_owned),
        contains: options["contains"].as_str().map(str::to_owned),
        start: key_option("start")?,
        end: key_option("end")?,
        reverse: options["reverse"] == true,
        keys_only: options["keysOnly"] == true,
        ..PageQuery::default()
    });
    let mut entries = Vec::new();
    while let Some(page) = pages.next_page().await? {
        entries.extend(page.iter().map(entry_to_json));
    }
    entries.truncate(limit);
    Ok(entries.into())
}

/// Compares only the fields that the case specifies, because entries have additional fields. The
/// `value` field must match exactly.
#[track_caller]
fn assert_matches(found: &Value, expected: &Value, context: &str) {
    match expected {
        Value::Object(fields) if fields.contains_key("$any") => {
            assert!(!found.is_null(), "{context}")
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                if name == "value" {
                    assert_eq!(&found["value"], field, "{context}");
                } else {
                    assert_matches(&found[name], field, &format!("{context}, {name}"));
                }
            }
        }
        Value::Array(items) => {
            assert_eq!(found.as_array().map(Vec::len), Some(items.len()), "{context}: {found}");
            items.iter().enumerate().for_each(|(index, item)| {
                assert_matches(&found[index], item, &format!("{context}, {index}"))
            });
        }
        _ => assert_eq!(found, expected, "{context}"),
    }
}

#[track_caller]
fn assert_fails(error: &ClientError, expected: &Value, context: &str) {
    assert_eq!(
        matches!(error, ClientError::ConditionFailed { .. }),
        expected["error"] == "ConditionFailed",
        "{context}: {error}"
    );
    if let (Some(status), Some(actual)) = (expected["status"].as_u64(), error.status()) {
        assert_eq!(u64::from(actual), status, "{context}: {error}");
    }
    if let ClientError::ConditionFailed { current, .. } = error
        && expected.get("entry").is_some_and(Value::is_null)
    {
        assert_eq!(*current, None, "{context}: {error}");
    }
}
