//! Tests that token, PEM and settings files work in the encodings that Windows tools write.

use std::{fs, path::Path};

use kvstore_testkit::TestCa;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

const TOKEN: &str = "an-example-token-of-some-length";

#[test]
fn token_pem_and_settings_files_may_have_a_bom_utf_16_and_crlf() {
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let authority = TestCa::new().expect("a CA");
    let issued = authority.issue(&["127.0.0.1"]).expect("a certificate");
    for encode in encodings {
        let dir = TempDir::new().expect("a directory");
        let (certificate, key) = issued.write_to(dir.path()).expect("files");
        let read = |path: &Path| fs::read_to_string(path).expect("PEM");
        let settings = "tls_cert = \"c\"\ntls_key = \"k\"\ntoken_file = \"t\"\nport = 0\n";
        for (name, content) in [
            ("c", read(&certificate)),
            ("k", read(&key)),
            ("ca", read(&authority.file())),
            ("t", format!("{TOKEN}\n")),
            ("settings", settings.to_owned()),
        ] {
            let content = format!("\u{feff}{}", content.replace('\n', "\r\n"));
            fs::write(dir.path().join(name), encode(&content)).expect("a file");
        }
        let mut serve = kvstore(&["serve", "--config", "settings"]);
        serve.current_dir(dir.path());
        let server = ServerProcess::start_command(serve);
        let mut put = kvstore(&["put", "k", "v", "--ca-file", "ca", "--token", TOKEN]);
        put.current_dir(dir.path()).env("KVSTORE_URL", &server.url);
        expect_exit(&run(put, b""), 0);
    }
}

#[test]
fn unusable_token_is_rejected_with_the_cause() {
    let dir = TempDir::new().expect("a directory");
    let (latin_1, huge) = (dir.path().join("latin-1"), dir.path().join("huge"));
    fs::write(&latin_1, b"caf\xe9").expect("a file");
    let utf_16 = dir.path().join("utf-16");
    fs::write(&utf_16, b"t\0o\0k\0").expect("a file");
    fs::File::create(&huge).and_then(|file| file.set_len(1 << 30)).expect("a sparse file");
    for (command, name, value, cause) in [
        ("config", "KVSTORE_TOKEN", "\u{feff}s3cret", r"contains '\u{feff}'"),
        ("config", "KVSTORE_TOKEN", "s3cret\r", "CRLF"),
        ("list", "KVSTORE_TOKEN", "\u{feff}s3cret", r"contains '\u{feff}'"),
        ("config", "KVSTORE_TOKEN_FILE", latin_1.to_str().expect("UTF-8"), "is not UTF-8"),
        ("config", "KVSTORE_TOKEN_FILE", utf_16.to_str().expect("UTF-8"), "UTF-16 without a byte"),
        ("config", "KVSTORE_TOKEN_FILE", huge.to_str().expect("UTF-8"), "larger than 16 MiB"),
    ] {
        let mut command = kvstore(&[command]);
        command.env(name, value).env("KVSTORE_URL", "http://127.0.0.1:0");
        let output = run(command, b"");
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(stderr.contains(cause) && !stderr.contains("s3cret"), "{value:?}: {stderr}");
    }
}
