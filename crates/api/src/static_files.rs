//! The static files of the web pages, which are embedded in the binary. They are stored
//! uncompressed, so the operating system pages them in only when they are requested and they use no
//! memory on an idle server.
//!
//! The pages load nothing from other hosts. `scripts/refresh-web-vendor.sh` records the source of
//! each vendored file.

use std::sync::OnceLock;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};

use crate::{
    problem::{Kind, Problem},
    request::conditions::{self, Precondition},
    response::Response,
};

/// The path prefix of static files.
pub(crate) const ASSETS_PATH: &str = "/kv-store/assets/";

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// An embedded static file.
pub(crate) struct Asset {
    /// The file's path relative to `ASSETS_PATH`.
    pub(crate) name: &'static str,
    media_type: &'static str,
    pub(crate) bytes: &'static [u8],
    etag: OnceLock<HeaderValue>,
}

const fn asset(name: &'static str, media_type: &'static str, bytes: &'static [u8]) -> Asset {
    Asset { name, media_type, bytes, etag: OnceLock::new() }
}

/// Defines an asset whose path in `web/` is the same as its served name.
macro_rules! own {
    ($name:literal, $media:ident) => {
        asset($name, $media, include_bytes!(concat!("../web/", $name)))
    };
}

pub(crate) static ASSETS: [Asset; 63] = [
    own!("admin/access.js", JAVASCRIPT),
    own!("admin/account.js", JAVASCRIPT),
    own!("admin/admin.css", CSS),
    own!("admin/api.js", JAVASCRIPT),
    own!("admin/batches.js", JAVASCRIPT),
    own!("admin/bytes.js", JAVASCRIPT),
    own!("admin/clipboard.js", JAVASCRIPT),
    own!("admin/conflict.js", JAVASCRIPT),
    own!("admin/counts.js", JAVASCRIPT),
    own!("admin/deletion.js", JAVASCRIPT),
    own!("admin/dialogs.js", JAVASCRIPT),
    own!("admin/drop.js", JAVASCRIPT),
    own!("admin/editor.js", JAVASCRIPT),
    own!("admin/entry.js", JAVASCRIPT),
    own!("admin/feed.js", JAVASCRIPT),
    own!("admin/icons.js", JAVASCRIPT),
    own!("admin/json.js", JAVASCRIPT),
    own!("admin/keys.js", JAVASCRIPT),
    own!("admin/list-model.js", JAVASCRIPT),
    own!("admin/list.js", JAVASCRIPT),
    own!("admin/main.js", JAVASCRIPT),
    own!("admin/menu.js", JAVASCRIPT),
    own!("admin/new-key.js", JAVASCRIPT),
    own!("admin/nodes.js", JAVASCRIPT),
    own!("admin/place.js", JAVASCRIPT),
    asset("admin/preact.js", JAVASCRIPT, include_bytes!("../web/vendor/preact/preact.js")),
    own!("admin/previews.js", JAVASCRIPT),
    own!("admin/rows.js", JAVASCRIPT),
    own!("admin/shared.js", JAVASCRIPT),
    own!("admin/snippets.js", JAVASCRIPT),
    own!("admin/stored.js", JAVASCRIPT),
    own!("admin/text.js", JAVASCRIPT),
    own!("admin/tokens.js", JAVASCRIPT),
    own!("admin/transfer/csv.js", JAVASCRIPT),
    own!("admin/transfer/export-dialog.js", JAVASCRIPT),
    own!("admin/transfer/export.js", JAVASCRIPT),
    own!("admin/transfer/files.js", JAVASCRIPT),
    own!("admin/transfer/guards.js", JAVASCRIPT),
    own!("admin/transfer/import-dialog.js", JAVASCRIPT),
    own!("admin/transfer/import.js", JAVASCRIPT),
    own!("admin/transfer/items.js", JAVASCRIPT),
    own!("admin/transfer/json-import.js", JAVASCRIPT),
    own!("admin/transfer/member-cells.js", JAVASCRIPT),
    own!("admin/transfer/numbers.js", JAVASCRIPT),
    own!("admin/transfer/other-stores.js", JAVASCRIPT),
    own!("admin/transfer/table-header.js", JAVASCRIPT),
    own!("admin/transfer/table-import.js", JAVASCRIPT),
    own!("admin/tree.js", JAVASCRIPT),
    own!("admin/unsaved.js", JAVASCRIPT),
    own!("admin/value-actions.js", JAVASCRIPT),
    own!("admin/value-facts.js", JAVASCRIPT),
    own!("admin/value.js", JAVASCRIPT),
    own!("admin/words.js", JAVASCRIPT),
    own!("docs.js", JAVASCRIPT),
    own!("icon.svg", SVG),
    own!("index.js", JAVASCRIPT),
    own!("pages.css", CSS),
    own!("redoc.css", CSS),
    own!("redoc.js", JAVASCRIPT),
    asset(
        "redoc.standalone.js",
        JAVASCRIPT,
        include_bytes!("../web/vendor/redoc/redoc.standalone.js"),
    ),
    own!("schema.js", JAVASCRIPT),
    asset(
        "swagger-ui-bundle.js",
        JAVASCRIPT,
        include_bytes!("../web/vendor/swagger-ui/swagger-ui-bundle.js"),
    ),
    asset("swagger-ui.css", CSS, include_bytes!("../web/vendor/swagger-ui/swagger-ui.css")),
];
/// The HTML pages that have no dynamic content.
pub(crate) static ADMIN: Asset = asset("admin.html", HTML, include_bytes!("../web/admin.html"));
pub(crate) static DOCS: Asset = asset("docs.html", HTML, include_bytes!("../web/docs.html"));
pub(crate) static REDOC: Asset = asset("redoc.html", HTML, include_bytes!("../web/redoc.html"));

/// Returns the asset with the given name.
pub(crate) fn find(name: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|asset| asset.name == name)
}

/// Returns the response for an asset. Browsers may cache it but must revalidate it on every use, so
/// that a page never loads a file from a different server version.
///
/// # Errors
/// Returns 412 if `If-Match` does not match the asset's ETag.
pub(crate) fn asset_response(
    asset: &'static Asset,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let etag = asset.etag.get_or_init(|| content_etag(asset.bytes));
    let precondition = conditions::evaluate_read(headers, || etag.clone(), None);
    if precondition == Precondition::Failed {
        return Err(Problem::new(
            Kind::PreconditionFailed,
            "The precondition failed: the file has a different ETag.",
        ));
    }
    let unchanged = precondition == Precondition::NotModified;
    let mut response = Response::new(if unchanged {
        Body::empty()
    } else {
        Body::from(Bytes::from_static(asset.bytes))
    });
    if unchanged {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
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
    let text = format!("\"{}\"", hash.get(..32).unwrap_or_default());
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
        for directory in ["", "admin/", "admin/transfer/"] {
            let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web").join(directory);
            let entries = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap());
            for entry in entries.filter(|entry| entry.file_type().unwrap().is_file()) {
                let name = format!("{directory}{}", entry.file_name().into_string().unwrap());
                let is_page = name.ends_with(".html");
                assert!(is_page || find(&name).is_some(), "web/{name} is not served");
            }
        }
    }

    #[test]
    fn etag_depends_on_content() {
        assert_eq!(content_etag(b"a"), content_etag(b"a"));
        assert_ne!(content_etag(b"a"), content_etag(b"b"));
    }
}
