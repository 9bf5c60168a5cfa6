//! The static files of the web pages, which are embedded in the binary. They are stored
//! uncompressed, so the operating system pages them in only when they are requested and they use no
//! memory on an idle server.
//!
//! The pages load nothing from other hosts. `scripts/refresh-web-vendor.sh` records the source of
//! each vendored file.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{LazyLock, OnceLock},
};

use axum_core::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use include_dir::{Dir, include_dir};

use crate::{
    problem::{ApiProblem, ProblemKind},
    request::conditions::{self, PreconditionOutcome},
    response::Response,
};

/// The path prefix of static files.
pub(crate) const ASSETS_PATH: &str = "/kv-store/assets/";

/// The number of hexadecimal digits of a file's hash that form its ETag.
const ETAG_DIGITS: usize = 32;

const HTML: &str = "text/html; charset=utf-8";
const MEDIA_TYPES: [(&str, &str); 3] = [
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
];
/// The folders of vendored files, each with the folder in which its files are served.
const VENDORED: [(&str, &str); 4] = [
    ("vendor/preact/", "admin/"),
    ("vendor/uplot/", "admin/"),
    ("vendor/redoc/", ""),
    ("vendor/swagger-ui/", ""),
];

/// An embedded static file.
pub(crate) struct Asset {
    media_type: &'static str,
    pub(crate) bytes: &'static [u8],
    etag: OnceLock<HeaderValue>,
}

const fn asset(media_type: &'static str, bytes: &'static [u8]) -> Asset {
    Asset { media_type, bytes, etag: OnceLock::new() }
}

/// Cargo notices a change to one of these files, but not a new file.
static WEB: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/web");

/// The scripts, style sheets and images, by their paths relative to `ASSETS_PATH`.
pub(crate) static ASSETS: LazyLock<BTreeMap<String, Asset>> = LazyLock::new(|| {
    let mut assets = BTreeMap::new();
    let mut folders = vec![&WEB];
    while let Some(folder) = folders.pop() {
        folders.extend(folder.dirs());
        assets.extend(folder.files().filter_map(|file| named_asset(file.path(), file.contents())));
    }
    assets
});

fn named_asset(path: &Path, bytes: &'static [u8]) -> Option<(String, Asset)> {
    let path = path.to_str()?;
    let (_, media_type) = MEDIA_TYPES.iter().find(|(suffix, _)| path.ends_with(suffix))?;
    Some((served_path(path), asset(media_type, bytes)))
}

/// Returns the path at which an embedded file is served, relative to `ASSETS_PATH`.
fn served_path(path: &str) -> String {
    for (vendor_folder, served_folder) in VENDORED {
        if let Some(name) = path.strip_prefix(vendor_folder) {
            return [served_folder, name].concat();
        }
    }
    path.to_owned()
}

/// The HTML pages that have no dynamic content.
pub(crate) static ADMIN: Asset = asset(HTML, include_bytes!("../web/admin.html"));
pub(crate) static DOCS: Asset = asset(HTML, include_bytes!("../web/docs.html"));
pub(crate) static REDOC: Asset = asset(HTML, include_bytes!("../web/redoc.html"));

/// Returns the asset with the given name.
pub(crate) fn find(name: &str) -> Option<&'static Asset> {
    ASSETS.get(name)
}

/// Returns the response for an asset. Browsers may cache it but must revalidate it on every use, so
/// that a page never loads a file from a different server version.
///
/// # Errors
/// Returns 412 if `If-Match` does not match the asset's ETag.
pub(crate) fn asset_response(
    asset: &'static Asset,
    headers: &HeaderMap,
) -> Result<Response, ApiProblem> {
    let etag = asset.etag.get_or_init(|| content_etag(asset.bytes));
    let precondition = conditions::evaluate_read(headers, || etag.clone(), None);
    if precondition == PreconditionOutcome::Failed {
        return Err(ApiProblem::new(
            ProblemKind::PreconditionFailed,
            "The precondition failed: the file has a different ETag.",
        ));
    }

    let mut response = Response::new(Body::empty());
    if precondition == PreconditionOutcome::NotModified {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
        *response.body_mut() = Body::from(Bytes::from_static(asset.bytes));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(asset.media_type));
    }

    let headers = response.headers_mut();
    headers.insert(header::ETAG, etag.clone());
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// Returns an ETag derived from the file's content.
fn content_etag(bytes: &[u8]) -> HeaderValue {
    let hash = blake3::hash(bytes).to_hex();
    let text = format!("\"{}\"", hash.get(..ETAG_DIGITS).unwrap_or_default());
    HeaderValue::from_maybe_shared(Bytes::from(text)).unwrap_or(HeaderValue::from_static("\"\""))
}

/// Sets a page's content security policy and disables the `Referer` header.
pub(crate) fn with_security_headers(mut response: Response, policy: &'static str) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_web_file_is_served() {
        for directory in [
            "",
            "admin/",
            "admin/collections/",
            "admin/overview/",
            "admin/redis/",
            "admin/transfer/",
        ] {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("web").join(directory);
            let entries = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap());
            for entry in entries.filter(|entry| entry.file_type().unwrap().is_file()) {
                let name = format!("{directory}{}", entry.file_name().into_string().unwrap());
                let is_page = name.ends_with(".html");
                assert!(is_page || find(&name).is_some(), "web/{name} is not served");
            }
        }
    }

    #[test]
    fn only_the_files_of_the_pages_are_served() {
        for name in ["admin/preact.js", "admin/uplot.css", "redoc.standalone.js", "swagger-ui.css"]
        {
            assert!(find(name).is_some(), "{name}");
        }
        for name in ["vendor/uplot/uplot.js", "admin/LICENSE", "types/tsconfig.json", "admin.html"]
        {
            assert!(find(name).is_none(), "{name}");
        }
    }

    #[test]
    fn etag_depends_on_content() {
        assert_eq!(content_etag(b"a"), content_etag(b"a"));
        assert_ne!(content_etag(b"a"), content_etag(b"b"));
    }
}
