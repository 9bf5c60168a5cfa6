//! Checks that the web pages are self-contained and that vendored files are documented.

use std::path::{Path, PathBuf};

use super::workspace::{assert_no_violations, read, root};

/// Returns all files under a directory.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths =
        std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The web pages must work offline and must not contact third parties, so they may not refer to any
/// external host.
#[test]
fn served_files_refer_to_no_external_host() {
    let web = root().join("crates/api/web");
    let (mut violations, mut seen) = (Vec::new(), 0);
    for path in files(&web) {
        let relative_path =
            path.strip_prefix(root()).expect("under the root").display().to_string();
        let kind = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if !matches!(kind, "html" | "css" | "js" | "svg") {
            continue;
        }
        seen += 1;
        let text = read(&path);
        if relative_path.contains("/vendor/") {
            // Vendored bundles contain URLs of standards and manuals, so only look for patterns
            // that load resources. The browser test checks the actual requests.
            for part in [
                "cdn.",
                "fonts.googleapis",
                "@import",
                "url(http",
                "url(//",
                "navigator.sendBeacon",
            ] {
                violations.extend(text.contains(part).then(|| format!("{relative_path}: {part}")));
            }
        } else {
            let text = text.replace("http://www.w3.org/2000/svg", "");
            let has_url = |scheme: &str| {
                text.split(scheme)
                    .skip(1)
                    .any(|rest| rest.starts_with(|first: char| first.is_ascii_alphanumeric()))
            };
            violations.extend(
                ["http://", "https://", "=\"//", "url(//"]
                    .iter()
                    .filter(|part| has_url(part))
                    .map(|part| format!("{relative_path}: {part}")),
            );
        }
    }
    assert!(seen >= 10, "the search is broken, because it found only {seen} files");
    assert_no_violations(violations, "files that refer to an external host");
}

#[test]
fn vendored_files_have_a_license_and_a_documented_version() {
    let script = read(&root().join("scripts/refresh-web-vendor.sh"));
    let vendor = root().join("crates/api/web/vendor");
    let readme = read(&vendor.join("README.md"));
    for (variable, dir, name) in [
        ("swagger_ui", "swagger-ui", "Swagger UI"),
        ("redoc", "redoc", "ReDoc"),
        ("htm", "preact", "htm"),
        ("uplot", "uplot", "uPlot"),
    ] {
        let version = script
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{variable}=")))
            .expect("a pinned version");
        assert!(
            readme.contains(&format!("{name} {version} ")),
            "vendor/README.md does not list {name} {version}"
        );
        assert!(vendor.join(dir).join("LICENSE").is_file(), "{dir} has no license");
    }
    let dirs = std::fs::read_dir(&vendor)
        .expect("a directory")
        .filter(|entry| entry.as_ref().is_ok_and(|entry| entry.path().is_dir()));
    assert_eq!(dirs.count(), 4, "there is a vendored directory that this test does not cover");
    assert_no_violations(
        files(&vendor)
            .iter()
            .filter(|path| path.extension().is_some_and(|kind| kind == "map"))
            .map(|path| path.display().to_string())
            .collect(),
        "source maps must not be shipped",
    );
}
