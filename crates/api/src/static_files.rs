//! The static files of the web pages, which are embedded in the binary. They are stored
//! uncompressed, so the operating system pages them in only when they are requested and they use no
//! memory on an idle server.
//!
//! The pages load nothing from other hosts. `scripts/refresh-web-vendor.sh` records the source of
//! each vendored file.

use std::sync::OnceLock;

use axum_core::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};

use crate::{
    problem::{ApiProblem, ProblemKind},
    request::conditions::{self, PreconditionOutcome},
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
macro_rules! web_asset {
    ($name:literal, $media:ident) => {
        asset($name, $media, include_bytes!(concat!("../web/", $name)))
    };
}

pub(crate) static ASSETS: [Asset; 92] = [
    web_asset!("admin/access.js", JAVASCRIPT),
    web_asset!("admin/account.js", JAVASCRIPT),
    web_asset!("admin/admin.css", CSS),
    web_asset!("admin/api.js", JAVASCRIPT),
    web_asset!("admin/batches.js", JAVASCRIPT),
    web_asset!("admin/bytes.js", JAVASCRIPT),
    web_asset!("admin/clipboard.js", JAVASCRIPT),
    web_asset!("admin/collections/append-lines.js", JAVASCRIPT),
    web_asset!("admin/collections/cells.js", JAVASCRIPT),
    web_asset!("admin/collections/contents.js", JAVASCRIPT),
    web_asset!("admin/collections/heads.js", JAVASCRIPT),
    web_asset!("admin/collections/snippets.js", JAVASCRIPT),
    web_asset!("admin/collections/table.js", JAVASCRIPT),
    web_asset!("admin/conflict.js", JAVASCRIPT),
    web_asset!("admin/counts.js", JAVASCRIPT),
    web_asset!("admin/deletion.js", JAVASCRIPT),
    web_asset!("admin/dialogs.js", JAVASCRIPT),
    web_asset!("admin/drop.js", JAVASCRIPT),
    web_asset!("admin/editor.js", JAVASCRIPT),
    web_asset!("admin/entry.js", JAVASCRIPT),
    web_asset!("admin/feed.js", JAVASCRIPT),
    web_asset!("admin/icons.js", JAVASCRIPT),
    web_asset!("admin/json.js", JAVASCRIPT),
    web_asset!("admin/keys.js", JAVASCRIPT),
    web_asset!("admin/list-model.js", JAVASCRIPT),
    web_asset!("admin/list.js", JAVASCRIPT),
    web_asset!("admin/main.js", JAVASCRIPT),
    web_asset!("admin/menu.js", JAVASCRIPT),
    web_asset!("admin/new-key.js", JAVASCRIPT),
    web_asset!("admin/nodes.js", JAVASCRIPT),
    web_asset!("admin/overview/charts.js", JAVASCRIPT),
    web_asset!("admin/overview/console.js", JAVASCRIPT),
    web_asset!("admin/overview/metrics.js", JAVASCRIPT),
    web_asset!("admin/overview/overview.css", CSS),
    web_asset!("admin/overview/page.js", JAVASCRIPT),
    web_asset!("admin/overview/parts.js", JAVASCRIPT),
    web_asset!("admin/overview/poll.js", JAVASCRIPT),
    web_asset!("admin/overview/slow-log.js", JAVASCRIPT),
    web_asset!("admin/overview/space.js", JAVASCRIPT),
    web_asset!("admin/overview/usage.js", JAVASCRIPT),
    web_asset!("admin/place.js", JAVASCRIPT),
    asset("admin/preact.js", JAVASCRIPT, include_bytes!("../web/vendor/preact/preact.js")),
    web_asset!("admin/previews.js", JAVASCRIPT),
    web_asset!("admin/redis/database-select.js", JAVASCRIPT),
    web_asset!("admin/redis/databases.js", JAVASCRIPT),
    web_asset!("admin/redis/escapes.js", JAVASCRIPT),
    web_asset!("admin/redis/long-names.js", JAVASCRIPT),
    web_asset!("admin/redis/patterns.js", JAVASCRIPT),
    web_asset!("admin/redis/separator.js", JAVASCRIPT),
    web_asset!("admin/redis/syntax.js", JAVASCRIPT),
    web_asset!("admin/redis/value-types.js", JAVASCRIPT),
    web_asset!("admin/rows.js", JAVASCRIPT),
    web_asset!("admin/shared.js", JAVASCRIPT),
    web_asset!("admin/snippets.js", JAVASCRIPT),
    web_asset!("admin/stored.js", JAVASCRIPT),
    web_asset!("admin/text.js", JAVASCRIPT),
    web_asset!("admin/tokens.js", JAVASCRIPT),
    web_asset!("admin/transfer/csv.js", JAVASCRIPT),
    web_asset!("admin/transfer/export-dialog.js", JAVASCRIPT),
    web_asset!("admin/transfer/export.js", JAVASCRIPT),
    web_asset!("admin/transfer/files.js", JAVASCRIPT),
    web_asset!("admin/transfer/guards.js", JAVASCRIPT),
    web_asset!("admin/transfer/import-dialog.js", JAVASCRIPT),
    web_asset!("admin/transfer/import.js", JAVASCRIPT),
    web_asset!("admin/transfer/items.js", JAVASCRIPT),
    web_asset!("admin/transfer/json-import.js", JAVASCRIPT),
    web_asset!("admin/transfer/member-cells.js", JAVASCRIPT),
    web_asset!("admin/transfer/numbers.js", JAVASCRIPT),
    web_asset!("admin/transfer/other-stores.js", JAVASCRIPT),
    web_asset!("admin/transfer/skipped-rows.js", JAVASCRIPT),
    web_asset!("admin/transfer/table-header.js", JAVASCRIPT),
    web_asset!("admin/transfer/table-import.js", JAVASCRIPT),
    web_asset!("admin/transfer/unknown-format.js", JAVASCRIPT),
    web_asset!("admin/transfer/wrapped-map.js", JAVASCRIPT),
    web_asset!("admin/tree.js", JAVASCRIPT),
    web_asset!("admin/unsaved.js", JAVASCRIPT),
    asset("admin/uplot.css", CSS, include_bytes!("../web/vendor/uplot/uplot.css")),
    asset("admin/uplot.js", JAVASCRIPT, include_bytes!("../web/vendor/uplot/uplot.js")),
    web_asset!("admin/value-actions.js", JAVASCRIPT),
    web_asset!("admin/value-facts.js", JAVASCRIPT),
    web_asset!("admin/value.js", JAVASCRIPT),
    web_asset!("admin/words.js", JAVASCRIPT),
    web_asset!("docs.js", JAVASCRIPT),
    web_asset!("icon.svg", SVG),
    web_asset!("index.js", JAVASCRIPT),
    web_asset!("pages.css", CSS),
    web_asset!("redoc.css", CSS),
    web_asset!("redoc.js", JAVASCRIPT),
    asset(
        "redoc.standalone.js",
        JAVASCRIPT,
        include_bytes!("../web/vendor/redoc/redoc.standalone.js"),
    ),
    web_asset!("schema.js", JAVASCRIPT),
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
) -> Result<Response, ApiProblem> {
    let etag = asset.etag.get_or_init(|| content_etag(asset.bytes));
    let precondition = conditions::evaluate_read(headers, || etag.clone(), None);
    if precondition == PreconditionOutcome::Failed {
        return Err(ApiProblem::new(
            ProblemKind::PreconditionFailed,
            "The precondition failed: the file has a different ETag.",
        ));
    }
    let unchanged = precondition == PreconditionOutcome::NotModified;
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
        for directory in [
            "",
            "admin/",
            "admin/collections/",
            "admin/overview/",
            "admin/redis/",
            "admin/transfer/",
        ] {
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
