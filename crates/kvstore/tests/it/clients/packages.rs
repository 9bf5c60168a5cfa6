//! Tests the contents of the packaged client libraries, and tests the JavaScript package with
//! TypeScript, CommonJS and a Next.js build.

use std::{net::TcpStream, path::Path, process::Command};

use kvstore_testkit::{ChildProcess, free_port, installed_packages};
use tempfile::TempDir;

use crate::{
    clients::libraries::{client_path, python_environment},
    support::{
        backend::TestDatabase,
        chromium::Browser,
        running::{ServerProcess, eventually, expect_exit, kvstore, run},
    },
};

/// The maximum gzipped size of the JavaScript client when a page loads it without a bundler.
const PAGE_BYTES_MAX: usize = 18_000;
const TOKEN: &str = "a-token-of-20-letters";

/// Returns a command that runs a script in `dir`, with `dir/bin` first on the `PATH` and the
/// server's URL and token in the environment.
fn shell(dir: &Path, server: &ServerProcess, script: &str) -> Command {
    let mut command = Command::new("bash");
    command
        .args(["-eo", "pipefail", "-c", &format!("PATH=$PWD/bin:$PATH\n{script}")])
        .current_dir(dir);
    command
        .env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"))
        .env("KVSTORE_URL", &server.url)
        .env("KVSTORE_TOKEN", TOKEN);
    command.env("CLIENTS", client_path(".")).env("NEXT_TELEMETRY_DISABLED", "1");
    command
}

fn server_with_token(dir: &TempDir) -> ServerProcess {
    ServerProcess::start_with(&dir.path().join("data"), &[], &[("KVSTORE_TOKEN", TOKEN)])
}

#[test]
fn packages_are_complete_small_and_work_outside_the_repository() {
    let dir = TempDir::new().expect("a directory");
    let server = server_with_token(&dir);
    let run_script = |script: &str| {
        let mut command = shell(dir.path(), &server, script);
        command.env("PYTHON", python_environment().join("bin/python"));
        let pip = installed_packages("pip").expect("packages");
        command.env("PIP", pip.join("bin/pip"));
        command.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", pip.join("wheels"));
        expect_exit(&run(command, b""), 0)
    };
    // Install the packages the way that npm and pip would.
    run_script(
        r#""$CLIENTS/../scripts/package-clients.sh" .
        mkdir -p node_modules/@kvstore/client
        tar -xzf kvstore-client-*.tgz -C node_modules/@kvstore/client --strip-components 1
        "$PIP" install --quiet --disable-pip-version-check --no-deps --target python kvstore_client-*.whl
        for licence in node_modules/@kvstore/client/LICENSE python/*.dist-info/licenses/LICENSE; do cmp "$licence" "$CLIENTS/../LICENSE"; done
        grep -q '^# kvstore for JavaScript' node_modules/@kvstore/client/README.md
        grep -q '^# kvstore for Python' python/*.dist-info/METADATA"#,
    );
    // Also load the `dist` files by path. Jest resolves `require` to `dist/cjs`.
    let usage_script = r#"count='Promise.all(Array(2).fill(new KvStore(process.env.KVSTORE_URL, { token: process.env.KVSTORE_TOKEN, retries: 0 })).map((kv) => kv.increment("k")))'
        for name in @kvstore/client{,/node} ./node_modules/@kvstore/client/dist/kvstore.js; do
            node --input-type=module -e "import { KvStore } from '$name'; await $count"
        done
        for name in @kvstore/client{,/node} ./node_modules/@kvstore/client/dist/cjs/{kvstore,node}.js; do
            node -e "const { KvStore } = require('$name'); $count"
        done
        PYTHONPATH=python "$PYTHON" -c 'from os import environ as e; from kvstore_client import KvStore
print(KvStore(e["KVSTORE_URL"], token=e["KVSTORE_TOKEN"]).get("k").value)'"#;
    assert_eq!(run_script(usage_script), "14\n");
    let bytes: usize = run_script("gzip -n <node_modules/@kvstore/client/dist/kvstore.js | wc -c")
        .trim()
        .parse()
        .expect("a number");
    assert!(bytes <= PAGE_BYTES_MAX, "a page loads {bytes} bytes");
    server.stop();
}

/// These checks are one test because they work in the same directory.
#[test]
fn javascript_client_type_checks_and_nextjs_page_shows_current_value() {
    let dir = TempDir::new().expect("a directory");
    let server = server_with_token(&dir);
    let work_dir = installed_packages("clients-node").expect("packages");
    let run_script = |script: &str| expect_exit(&run(shell(&work_dir, &server, script), b""), 0);
    run_script(r#""$CLIENTS/js/test/consumer/install.sh" ."#);
    run_script(
        r#"exec >&2
        tsc --ignoreConfig --noEmit --strict --module node16 --target es2022 --typeRoots none types.mts types.cts
        node --no-experimental-require-module -e 'require("@kvstore/client").KvStore.name, require("@kvstore/client/react").useLive.name'
        node --no-experimental-require-module -e 'assert.equal(require("@kvstore/client").KvError, require("@kvstore/client/node").KvError)'"#,
    );

    run_script(
        r#""$KVSTORE" put motto 'of the build'; node node_modules/next/dist/bin/next build >&2; "$KVSTORE" put motto 'of the start'"#,
    );
    let port = free_port().expect("a port");
    let start = format!(
        "exec node node_modules/next/dist/bin/next start --hostname 127.0.0.1 --port {port} \
         >/dev/null"
    );
    let _next = ChildProcess::start("Next.js", shell(&work_dir, &server, &start), None)
        .expect("the program starts");
    eventually("Next.js is listening", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let url = format!("http://127.0.0.1:{port}");
    let page = run_script(&format!("curl -sSf {url}"));
    assert!(page.contains("<h1>of the start</h1>"), "{page}");
    run_script(r#""$KVSTORE" put motto 'of now'"#);

    let browser = Browser::start();
    browser.open(&format!("{url}/relative"));
    browser.wait(
        "the response to a client without a token",
        "document.body.innerText === 'unauthorized'",
    );
    browser.open(&url);
    browser.wait("the current value", "document.querySelector('h1').innerText === 'of now'");
    exercise_todo_board(&browser, &server);
    browser.screenshot("next-todos");

    // The build contains the server's address, so the PostgreSQL node takes over that address.
    let (database, address) = (TestDatabase::create(), server.address().to_owned());
    browser.open("about:blank");
    server.stop();
    let mut serve = kvstore(&["serve", "--listen", &address]);
    serve.args(database.flags()).env("KVSTORE_TOKEN", TOKEN);
    let server = ServerProcess::start_command(serve);
    browser.open(&url);
    exercise_todo_board(&browser, &server);
    drop(browser);
    server.stop();
}

/// Signs in to `examples/next-todos`, which the browser must already have loaded. Then checks that
/// the list shows both the changes made in the browser and those made by another client.
fn exercise_todo_board(browser: &Browser, server: &ServerProcess) {
    browser.wait(
        "hydration",
        "Object.keys(document.forms[0]).some((name) => name.startsWith('__react'))",
    );
    browser.type_into("[name=name]", "ada");
    browser.click("#enter");
    browser.type_into("[name=title]", "from the page");
    browser.run(
        r#"const chosen = new DataTransfer();
        chosen.items.add(new File(['<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"/>'], 'a.svg', { type: 'image/svg+xml' }));
        document.querySelector('[name=picture]').files = chosen.files;"#,
    );
    browser.click("#add");
    browser.wait("the picture", "document.querySelector('li img')?.naturalWidth === 7");
    let todo = r#"{"title": "from elsewhere", "done": false}"#;
    let put = ["put", "todo/bob/1", todo, "--content-type", "application/json", "--token", TOKEN];
    expect_exit(&server.client(&put, b""), 0);
    browser.click("li input");
    let shown = "[...document.querySelectorAll('li')].map((item) => [item.innerText.trim(), \
        item.querySelector('input').checked]).join()";
    browser.wait("both changes", &format!("{shown} === 'from the page,true,from elsewhere,false'"));
}
