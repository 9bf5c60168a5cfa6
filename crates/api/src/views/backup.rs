//! `GET /backup/`: a consistent copy of the whole store, while it serves.

use axum::{body::Body, extract::Request};
use http::{HeaderValue, Method, StatusCode, header};

use crate::{
    limits::{BACKUP_RATE_MB_DEFAULT, BACKUP_RATE_MB_MAX},
    problem::Problem,
    request::{
        body::UnknownLengthBody,
        query::{Query, bad_query},
    },
    response::{
        Response,
        backup_archive::{self, TransferRate},
        headers,
    },
    serializers::{parameters, schemas},
    state::Api,
};

/// Back up the store
///
/// A tar archive of a consistent copy: every write acknowledged before the request is in it, and of each batch all or nothing. The
/// first entry, `kvstore-backup.json`, lists the files; the last, `kvstore-backup.b3`, holds their BLAKE3 checksums. An archive
/// without its last entry broke off. Unpacked into a directory, it is what `kvstore restore` takes.
#[utoipa::path(
    get,
    path = "/kv-store/v1/backup/",
    tag = "operation",
    params(parameters::BackupOptions),
    responses(
        (
            status = 200, description = "The archive", body = schemas::Bytes, content_type = "application/x-tar",
            headers(("Content-Disposition"), ("Vary")),
            examples(("archive" = (summary = "How it begins", value = json!("kvstore-backup.json")))),
        ),
    ),
)]
pub(crate) async fn backup(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let query = Query::parse(request.uri().query(), &["rate_mb"])?;
    let rate = query.get("rate_mb").map_or(Ok(BACKUP_RATE_MB_DEFAULT), parse_rate_mb)?;
    let body = if request.method() == Method::HEAD {
        // A probe must not cost a copy of the store. So whether one can be made is said by GET alone.
        Body::new(UnknownLengthBody)
    } else {
        backup_archive::body(
            api.service.backup().await?,
            TransferRate { bytes_per_second: rate << 20 },
        )
    };
    let mut response = headers::kv(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers::no_store(headers);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
    headers.insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment; filename=\"kvstore-backup.tar\""),
    );
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

fn parse_rate_mb(text: &str) -> Result<u64, Problem> {
    let rate = text.parse().ok().filter(|rate| *rate <= BACKUP_RATE_MB_MAX);
    rate.ok_or_else(|| bad_query(format!("rate_mb is a whole number of MiB per second, up to {BACKUP_RATE_MB_MAX}; 0 stands for no limit.")))
}
