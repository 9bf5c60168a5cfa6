//! The clients for JavaScript and Python: their tests, and the cases that the Rust client shares with them.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test may fail loudly, in its helpers too"
)]

use std::{
    fs::File,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_client::{
    BatchItem, Client, ClientError, DeleteOptions, Entry, PageQuery, PatchOptions, PutOptions,
};
use kvstore_testkit::free_port;
use kvstore_types::{Condition, Edit, Expiry, Key, MediaType, Revision, Ttl};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use crate::support::{
    chromium::Browser,
    running::{Server, eventually, expect_exit, run},
};

/// Of `clients/`: the folder of a client, or a file.
pub(crate) fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../clients")
        .join(name)
        .canonicalize()
        .expect("a client")
}

/// A virtual environment with what the Python client and its tests need. It is made once.
pub(crate) fn python_environment() -> PathBuf {
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients-python");
    let lock = File::create(environment.with_extension("lock")).expect("a file");
    lock.lock().expect("a lock");
    let mut command = Command::new("bash");
    let install = r#"cmp -s "$1" "$0/installed" && exit
        python3 -m venv --clear "$0"
        "$0/bin/pip" install --quiet --disable-pip-version-check --requirement "$1"
        cp "$1" "$0/installed""#;
    command.args(["-ec", install]).arg(&environment).arg(folder("python/tests/requirements.txt"));
    expect_exit(&run(command, b""), 0);
    environment
}

/// A program that runs until the test ends.
pub(crate) struct Program(Child);

impl Program {
    pub(crate) fn start(mut command: Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_javascript_client_does_what_its_tests_say() {
    let mut command = Command::new("bash");
    command.args(["-c", "exec node --test test/*.test.js"]).current_dir(folder("js"));
    command.env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"));
    expect_exit(&run(command, b""), 0);
}

#[test]
fn the_python_client_does_what_its_tests_say() {
    let mut command = Command::new(python_environment().join("bin/python"));
    command.args(["-m", "unittest"]).current_dir(folder("python"));
    command.env("KVSTORE", env!("CARGO_BIN_EXE_kvstore")).env("PYTHONDONTWRITEBYTECODE", "1");
    expect_exit(&run(command, b""), 0);
}

#[test]
fn the_python_client_and_its_examples_pass_lints_and_type_checks() {
    let environment = python_environment();
    let checks = r#"ruff check --no-cache --config pyproject.toml . ../../examples/python
        ruff format --no-cache --config pyproject.toml --check kvstore_client tests ../../examples/python/*.py
        mypy --cache-dir "$0/mypy" kvstore_client ../../examples/python/service.py"#;
    let mut command = Command::new("bash");
    command
        .args(["-ec", &format!("PATH=$0/bin:$PATH\n{checks} >&2")])
        .arg(&environment)
        .current_dir(folder("python"));
    expect_exit(&run(command, b""), 0);
}

#[test]
fn a_page_of_another_origin_uses_the_client_as_it_lies_there() {
    let dir = TempDir::new().expect("a directory");
    let port = free_port().expect("a port");
    let origin = format!("http://127.0.0.1:{port}");
    let server = Server::start(&dir.path().join("data"), &["--cors-origins", &origin]);
    let mut files = Command::new("python3");
    files
        .args(["-m", "http.server", "--bind", "127.0.0.1", &port.to_string()])
        .current_dir(folder("js"))
        .stderr(Stdio::null());
    let _files = Program::start(files);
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
    browser.wait("what is there", "seen.join() === 'true,text/plain,hello,current'");
    expect_exit(&server.client(&["put", "page/other", "and more"], b""), 0);
    browser.wait("a change", "seen.at(-1) === 'and more'");
    drop(browser);
    server.stop();
}

/// What the batches of the Rust client do not have.
const MISSING: &[&str] = &["check", "delete", "increment", "merge", "contentType"];

fn is_known(step: &Value) -> bool {
    let mut items = step["args"][0].as_array().into_iter().flatten().filter_map(Value::as_object);
    let is_plain = |item: &Map<String, Value>| MISSING.iter().all(|name| !item.contains_key(*name));
    items.all(is_plain)
}

#[tokio::test]
async fn the_rust_client_answers_the_shared_cases_as_the_others_do() {
    let dir = TempDir::new().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let client = Client::new(&server.url, None).expect("a client");
    let document = std::fs::read(folder("cases.json")).expect("the cases");
    let cases: Vec<Value> = serde_json::from_slice(&document).expect("JSON");
    let mut known = 0;
    for case in &cases {
        let steps = case["steps"].as_array().expect("steps");
        if !steps.iter().all(is_known) {
            continue;
        }
        known += 1;
        let mut revisions = Map::new();
        for (index, step) in steps.iter().enumerate() {
            let at = format!("{}, step {index}", case["name"]);
            let answer = call(&client, step, &revisions).await;
            match (step.get("fails"), &answer) {
                (None, Ok(answer)) => {
                    if let Some(expected) = step.get("gives") {
                        assert_matches(answer, expected, &at);
                    }
                    if let Some(name) = step.get("as") {
                        revisions.insert(text(name).to_owned(), answer["revision"].clone());
                    }
                }
                (Some(expected), Err(error)) => assert_fails(error, expected, &at),
                (_, _) => panic!("{at}: {answer:?}"),
            }
        }
    }
    assert!(known >= 11, "the Rust client knows {known} of {} cases", cases.len());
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

fn stored(value: &Value) -> (Bytes, Option<MediaType>) {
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

/// An entry as cases have it.
fn shown(entry: &Entry) -> Value {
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

async fn call(
    client: &Client,
    step: &Value,
    revisions: &Map<String, Value>,
) -> Result<Value, ClientError> {
    let (argument, options) = (&step["args"][0], &step["options"]);
    let condition = |options| condition(options, revisions);
    Ok(match text(&step["call"]) {
        "get" => client.get(&key(argument)?).await?.as_ref().map_or(Value::Null, shown),
        "put" => {
            let (value, implied) = stored(&step["args"][1]);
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
            shown(&Entry { value: Some(value), ..entry })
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
                .map(|entry| entry.as_ref().map_or(Value::Null, shown))
                .collect()
        }
        "batch" => {
            let items = argument.as_array().expect("items").iter().map(|item| {
                Ok(BatchItem {
                    key: key(&item["key"])?,
                    value: stored(&item["value"]).0,
                    ttl: ttl(&item["ttl"])?,
                    condition: condition(item),
                })
            });
            client.batch(&items.collect::<Result<Vec<_>, ClientError>>()?, None).await?.count.into()
        }
        "list" => list(client, options).await?,
        other => panic!("the call {other:?}"),
    })
}

async fn patch(
    client: &Client,
    step: &Value,
    condition: Option<Condition>,
) -> Result<Value, ClientError> {
    let (by, options) = (&step["args"][1], &step["options"]);
    let edit = match (text(&step["call"]), ttl(&options["initialTtl"])?) {
        ("increment", Some(initial_ttl)) => {
            Edit::IncrementFor { by: by.as_i64().unwrap_or(1), initial_ttl }
        }
        ("increment", None) => Edit::Increment(by.as_i64().unwrap_or(1)),
        ("merge", _) => Edit::Merge(by.to_string()),
        (_, _) => Edit::Keep,
    };
    let expiry = match (&edit, ttl(&options["ttl"])?) {
        (Edit::Keep, _) => Expiry::Set(ttl(by)?),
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
        answer => Ok(shown(&answer?.entry)),
    }
}

async fn list(client: &Client, options: &Value) -> Result<Value, ClientError> {
    let at = |name: &str| options.get(name).map(key).transpose();
    let limit = options["limit"]
        .as_u64()
        .map_or(usize::MAX, |limit| usize::try_from(limit).expect("a limit"));
    let mut pages = client.pages(&PageQuery {
        prefix: options["prefix"].as_str().map(str::to_owned),
        contains: options["contains"].as_str().map(str::to_owned),
        start: at("start")?,
        end: at("end")?,
        reverse: options["reverse"] == true,
        keys_only: options["keysOnly"] == true,
        ..PageQuery::default()
    });
    let mut entries = Vec::new();
    while let Some(page) = pages.next_page().await? {
        entries.extend(page.iter().map(shown));
    }
    entries.truncate(limit);
    Ok(entries.into())
}

/// Entries have more members than a case names; values must be equal.
#[track_caller]
fn assert_matches(found: &Value, expected: &Value, at: &str) {
    match expected {
        Value::Object(members) if members.contains_key("$any") => assert!(!found.is_null(), "{at}"),
        Value::Object(members) => {
            for (name, member) in members {
                if name == "value" {
                    assert_eq!(&found["value"], member, "{at}");
                } else {
                    assert_matches(&found[name], member, &format!("{at}, {name}"));
                }
            }
        }
        Value::Array(items) => {
            assert_eq!(found.as_array().map(Vec::len), Some(items.len()), "{at}: {found}");
            items.iter().enumerate().for_each(|(index, item)| {
                assert_matches(&found[index], item, &format!("{at}, {index}"))
            });
        }
        _ => assert_eq!(found, expected, "{at}"),
    }
}

#[track_caller]
fn assert_fails(error: &ClientError, expected: &Value, at: &str) {
    assert_eq!(
        matches!(error, ClientError::ConditionFailed { .. }),
        expected["error"] == "ConditionFailed",
        "{at}: {error}"
    );
    if let (Some(status), Some(known)) = (expected["status"].as_u64(), error.status()) {
        assert_eq!(u64::from(known), status, "{at}: {error}");
    }
    if let ClientError::ConditionFailed { current, .. } = error
        && expected.get("entry").is_some_and(Value::is_null)
    {
        assert_eq!(*current, None, "{at}: {error}");
    }
}
