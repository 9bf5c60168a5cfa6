//! Tests that an import stores the same text in every encoding, format and kind of input, and that
//! it never stores malformed text.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::Output,
};

use encoding_rs::{SHIFT_JIS, WINDOWS_1252};
use flate2::{Compression, write::GzEncoder};
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// A way to save a text file.
struct Saved {
    /// The value for `--encoding`.
    label: &'static str,
    bom: &'static [u8],
    encode: fn(&str) -> Vec<u8>,
    /// A word outside ASCII that the encoding can represent.
    word: &'static str,
    /// The start of a character without its end.
    incomplete: Option<&'static [u8]>,
}

const UTF_8: Saved = Saved {
    label: "utf-8",
    bom: b"",
    encode: |text| text.into(),
    word: "é🦀",
    incomplete: Some(b"\xc3"),
};
const UTF_16LE: Saved = Saved {
    label: "utf-16le",
    encode: |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    incomplete: Some(b"\x00\xd8"),
    ..UTF_8
};
const UTF_16BE: Saved = Saved {
    label: "utf-16be",
    encode: |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    incomplete: Some(b"\xd8\x00"),
    ..UTF_8
};

/// These files need no option, and a wrong option does not matter.
const MARKED: [Saved; 4] = [
    Saved { bom: b"\xef\xbb\xbf", label: "windows-1252", ..UTF_8 },
    Saved { bom: b"\xff\xfe", label: "utf-8", ..UTF_16LE },
    Saved { bom: b"\xfe\xff", label: "shift_jis", ..UTF_16BE },
    // iconv adds a second mark if the text already has one.
    Saved { bom: b"\xff\xfe\xff\xfe", label: "utf-8", ..UTF_16LE },
];

/// These files need `--encoding`.
const UNMARKED: [Saved; 4] = [
    UTF_16LE,
    UTF_16BE,
    Saved {
        label: "latin1",
        bom: b"",
        encode: |text| WINDOWS_1252.encode(text).0.into(),
        word: "é€",
        incomplete: None,
    },
    Saved {
        label: "Shift_JIS",
        bom: b"",
        encode: |text| SHIFT_JIS.encode(text).0.into(),
        // The second byte of the first character is that of a backslash.
        word: "表示",
        incomplete: Some(b"\x93"),
    },
];

/// The options and the content of each format. Each stores the key `@`, which stands for a word.
const FORMATS: [(&[&str], &str); 7] = [
    (&[], "{\"key\":\"@\",\"value\":\"1\"}\r\n"),
    (&["--format", "ndjson"], "\n{\"key\":\"@\",\"value\":\"1\"}"),
    (&[], "[{\"key\":\"@\",\"value\":\"1\"}]"),
    (&[], "{\n  \"@\": \"1\"\n}\n"),
    (&["--format", "consul"], "[{\"key\":\"@\",\"flags\":0,\"value\":\"MQ==\"}]"),
    (&[], "value;key\r\n1;@"),
    (&["--key", "id"], "id\tn\n@\t1\n"),
];

impl Saved {
    fn bytes(&self, template: &str) -> Vec<u8> {
        [self.bom, &(self.encode)(&template.replace('@', self.word))].concat()
    }
}

#[derive(Debug, Clone, Copy)]
enum Input {
    File,
    Gzip,
    Stdin,
}

const INPUTS: [Input; 3] = [Input::File, Input::Gzip, Input::Stdin];

struct Importer {
    server: ServerProcess,
    dir: TempDir,
}

impl Importer {
    fn start() -> Self {
        let dir = TempDir::new().expect("a directory");
        Self { server: ServerProcess::start(&dir.path().join("data"), &[]), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn import(&self, input: Input, bytes: &[u8], options: &[&str]) -> Output {
        let file = self.path("input");
        let (source, stdin) = match input {
            Input::File => {
                fs::write(&file, bytes).expect("a file");
                (file.as_path(), &b""[..])
            }
            Input::Gzip => {
                let created = fs::File::create(&file).expect("a file");
                let mut gzip = GzEncoder::new(created, Compression::fast());
                gzip.write_all(bytes).and_then(|()| gzip.try_finish()).expect("compressed");
                (file.as_path(), &b""[..])
            }
            Input::Stdin => (Path::new("-"), bytes),
        };
        let import = ["import", source.to_str().expect("UTF-8")];
        self.server.client(&[&import, options].concat(), stdin)
    }

    fn keys(&self, prefix: &str) -> String {
        expect_exit(&self.server.client(&["list", "--keys-only", "--prefix", prefix], b""), 0)
    }
}

#[track_caller]
fn assert_refused(output: &Output, cause: &str) {
    expect_exit(output, 2);
    assert!(text(&output.stderr).contains(cause), "{cause:?}: {}", text(&output.stderr));
}

#[test]
fn every_encoding_gives_the_same_keys() {
    let importer = Importer::start();
    let mut expected = Vec::new();
    for saved in [UTF_8].iter().chain(&MARKED).chain(&UNMARKED) {
        for (options, template) in FORMATS {
            for input in INPUTS {
                let prefix = format!("{:03}:", expected.len());
                let options = [options, &["--encoding", saved.label, "--prefix", &prefix]].concat();
                expect_exit(&importer.import(input, &saved.bytes(template), &options), 0);
                expected.push(format!("{prefix}{}\n", saved.word));
            }
        }
    }
    assert_eq!(importer.keys(""), expected.concat());
}

#[test]
fn unmarked_encoding_is_refused_with_the_option_to_use() {
    let importer = Importer::start();
    for saved in &UNMARKED {
        let is_utf_16 = saved.label.starts_with("utf-16");
        for (options, template) in FORMATS {
            for input in INPUTS {
                let output = importer.import(input, &saved.bytes(template), options);
                assert_refused(&output, "--encoding");
                assert_refused(&output, if is_utf_16 { "UTF-16 without" } else { "not UTF-8" });
            }
        }
    }

    // UTF-16 is valid UTF-8 if it has only ASCII, and its first character need not have a zero byte.
    for saved in [UTF_16LE, UTF_16BE] {
        for template in ["key,value\na,1", "名上\nkey,value\na,1", "{\"key\":\"a\",\"value\":1}"]
        {
            let output = importer.import(Input::File, &saved.bytes(template), &["--skip-invalid"]);
            assert_refused(&output, "--encoding utf-16le");
        }
    }
    assert_eq!(importer.keys(""), "");
}

#[test]
fn malformed_text_is_an_error_even_at_the_end_of_the_input() {
    let importer = Importer::start();
    for saved in [UTF_8].iter().chain(&MARKED[..3]).chain(&UNMARKED) {
        let Some(incomplete) = saved.incomplete else { continue };
        for (before, after) in [
            ("{\"key\":\"@", "\",\"value\":1}\n"),
            ("{\"@", "\":1}"),
            ("Title @", "\nvalue,key\n1,a"),
            ("value,key\n1,@", "\n"),
            ("value,key\n1,@", ""),
        ] {
            let bytes = [&saved.bytes(before), incomplete, &(saved.encode)(after)].concat();
            for input in INPUTS {
                let output = importer.import(input, &bytes, &["--encoding", saved.label]);
                assert_refused(&output, "the text is not ");
                assert_refused(&output, "--encoding");
            }
        }
    }
    assert_eq!(importer.keys(""), "");
}

#[test]
fn import_resumes_in_every_encoding() {
    let importer = Importer::start();
    let state = importer.path("state");
    let state = state.to_str().expect("UTF-8");
    let lines = |range: std::ops::Range<u32>| -> String {
        range.map(|n| format!("{{\"key\":\"@{n:04}\",\"value\":\"@\"}}\r\n")).collect()
    };

    let encodings = [&MARKED[0], &MARKED[1], &UNMARKED[1], &UNMARKED[2], &UNMARKED[3]];
    for (saved, input) in encodings.into_iter().flat_map(|saved| INPUTS.map(|input| (saved, input)))
    {
        let prefix = format!("{}{}{input:?}:", saved.label, saved.bom.len());
        let import = |template: &str, label, more: &[&str]| {
            let options = ["--state", state, "--prefix", &prefix, "--encoding", label];
            importer.import(input, &saved.bytes(template), &[&options, more].concat())
        };
        // Unlike a file, a pipe is stored up to its invalid line.
        let options = ["--state", state, "--prefix", &prefix, "--encoding", saved.label];
        let broken = saved.bytes(&(lines(0..2_100) + "x\n"));
        let output = importer.server.client(&[&["import", "-"], &options[..]].concat(), &broken);
        assert_refused(&output, "line 2101: ");

        let whole = lines(0..2_200);
        if saved.label == "latin1" {
            assert_refused(&import(&whole, "koi8-r", &["--resume"]), "--encoding windows-1252");
        }
        let output = import(&whole, saved.label, &["--resume"]);
        assert_eq!(expect_exit(&output, 0), "2200 entries stored\n", "{prefix}");
        assert!(text(&output.stderr).contains("resuming after line 2100"), "{prefix}");

        let expected: String =
            (0..2_200).map(|n| format!("{prefix}{}{n:04}\n", saved.word)).collect();
        assert!(importer.keys(&prefix) == expected, "{prefix}");
    }
}

#[test]
fn state_file_of_another_format_cannot_be_resumed() {
    let importer = Importer::start();
    let state = r#"{"format":2,"name":"import-1"}"#;
    fs::write(importer.path("input.import-state"), state).expect("a file");
    let line = UTF_8.bytes(FORMATS[0].1);
    assert_refused(&importer.import(Input::File, &line, &["--resume"]), "cannot resume from it");
    expect_exit(&importer.import(Input::File, &line, &[]), 0);

    fs::write(importer.path("all.export-state"), state).expect("a file");
    fs::write(importer.path("all.part"), "").expect("a file");
    let file = importer.path("all");
    let export =
        |option| importer.server.client(&["export", file.to_str().expect("UTF-8"), option], b"");
    assert_refused(&export("--resume"), "cannot resume from it");
    expect_exit(&export("--force"), 0);
}

#[test]
fn encoding_must_be_known_and_apply_to_the_input() {
    for (label, input, cause) in [
        ("utf-32", &b""[..], "unknown encoding"),
        ("iso-2022-kr", b"", "unknown encoding"),
        ("latin1", b"REDIS0009\0\x01\xe9\x011\xff\0\0\0\0\0\0\0\0", "omit --encoding"),
    ] {
        assert_refused(
            &run(kvstore(&["import", "-", "--dry-run", "--encoding", label]), input),
            cause,
        );
    }
}

#[test]
fn text_that_contains_magic_bytes_is_imported() {
    let csv = format!("key,value\na,{}mustard\n", " ".repeat(244));
    assert_eq!(csv.find("ustar"), Some(257));
    expect_exit(&run(kvstore(&["import", "-", "--dry-run"]), csv.as_bytes()), 0);
}
