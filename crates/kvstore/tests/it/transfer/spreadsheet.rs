//! Tests that a CSV export still imports as the same entries after LibreOffice has opened and saved
//! it.
//!
//! `tests/spreadsheet/` contains each export and the version that LibreOffice saved.
//! `make test-spreadsheet` regenerates both with the real program.

use std::{fs, path::PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    support::running::{ServerProcess, expect_exit, run, text},
    transfer::csv_files::take_entries,
};

/// Each variant has a name, the export options, and the spreadsheet's delimiter and locale.
const VARIANTS: [(&str, &[&str], u8, &str); 4] = [
    ("values-en", &[], b',', "en-US"),
    ("values-de", &["--delimiter", ";"], b';', "de-DE"),
    ("columns-en", &["--columns", "--bom"], b',', "en-US"),
    ("columns-de", &["--columns", "--delimiter", ";"], b';', "de-DE"),
];

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/spreadsheet").join(name)
}

fn import(server: &ServerProcess, name: &str) {
    expect_exit(&server.client(&["import", "-"], &fs::read(fixture(name)).expect("a fixture")), 0);
}

fn export(server: &ServerProcess, options: &[&str]) -> String {
    expect_exit(&server.client(&[&["export", "--format", "csv"], options].concat(), b""), 0)
}

#[test]
fn csv_saved_by_libreoffice_imports_as_the_same_entries() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    for (name, options, ..) in VARIANTS {
        import(&server, "entries.ndjson");
        let recorded =
            text(&fs::read(fixture(&format!("{name}.exported.csv"))).expect("a fixture"));
        assert_eq!(
            export(&server, options),
            recorded,
            "the export has changed: run `make test-spreadsheet`"
        );
        let mut expected = take_entries(&server);
        if options.contains(&"--columns") {
            // The columns do not preserve a JSON document's whitespace.
            let indented = expected
                .iter_mut()
                .find(|entry| entry["key"] == "indented")
                .expect("the indented document");
            indented["json"] = Value::from("{\"a\":[1]}");
        }
        import(&server, &format!("{name}.saved.csv"));
        assert_eq!(take_entries(&server), expected, "{name}");
    }
    server.stop();
}

#[test]
#[ignore = "needs LibreOffice and rewrites the fixtures; run `make test-spreadsheet`"]
fn libreoffice_opens_sums_and_saves_each_variant() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    import(&server, "entries.ndjson");
    for (name, options, delimiter, language) in VARIANTS {
        let resaved = |csv: &str| {
            fs::write(dir.path().join("table.csv"), csv).expect("a file");
            let mut office = kvstore_testkit::program("soffice");
            office
                .current_dir(dir.path())
                .env("LC_ALL", format!("{}.UTF-8", language.replace('-', "_")));
            office.arg(format!("-env:UserInstallation=file://{}/{language}", dir.path().display()));
            // Read the file as UTF-8 in the program's locale, and detect dates and formulas.
            office.args([
                "--headless",
                &format!(
                    "--infilter=CSV:{delimiter},34,76,1,,0,false,true,false,false,false,0,true"
                ),
            ]);
            office.args([
                "--convert-to",
                &format!("csv:Text - txt - csv (StarCalc):{delimiter},34,76"),
                "--outdir",
                "saved",
                "table.csv",
            ]);
            expect_exit(&run(office, b""), 0);
            text(&fs::read(dir.path().join("saved/table.csv")).expect("LibreOffice saved the file"))
        };
        let csv = export(&server, options);
        fs::write(fixture(&format!("{name}.saved.csv")), resaved(&csv)).expect("a file");
        fs::write(fixture(&format!("{name}.exported.csv")), csv).expect("a file");
        // The `total` column contains 12.5, -5 and -40.10. The `value` column contains -5, 12.5 and
        // -7.25.
        let (prefix, column, sum) = if options.contains(&"--columns") {
            ("order:", 'C', "-32.6")
        } else {
            ("json:0", 'B', "0.25")
        };
        let csv = export(&server, &[options, &["--prefix", prefix]].concat());
        let saved = resaved(&format!("{csv}={column}2+{column}3+{column}4\r\n"));
        let first = saved.lines().last().and_then(|row| row.split(char::from(delimiter)).next());
        assert_eq!(
            first,
            Some(&*sum.replace('.', if delimiter == b';' { "," } else { "." })),
            "{name}: {saved}"
        );
    }
    server.stop();
}
