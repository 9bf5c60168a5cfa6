//! `GET /backup/` streams a consistent backup of the whole store while the server keeps running.

use axum_core::{body::Body, extract::Request};
use http::{HeaderValue, Method, StatusCode, header};

#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    limits::{BACKUP_RATE_MB_DEFAULT, BACKUP_RATE_MB_MAX},
    problem::ApiProblem,
    request::query::{Query, bad_query},
    response::{
        Response,
        backup_archive::{self, TransferRate},
        headers,
        unknown_length::UnknownLengthBody,
    },
    state::RequestContext,
};

/// Back up the store
///
/// Returns a consistent backup as a tar archive. It contains every write that was acknowledged
/// before the request, and it never contains part of a batch.
///
/// The first file, `kvstore-backup.json`, lists the other files. The last file,
/// `kvstore-backup.b3`, contains their BLAKE3 checksums. If that file is missing, the download was
/// interrupted. To restore the backup, unpack it into a directory and pass that directory to
/// `kvstore restore`.
///
/// The server sends up to four backups at once, and a stalled download loses its slot to a new one.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/backup/",
    tag = "operation",
    params(parameters::BackupOptions),
    responses(
        (
            status = 200, description = "The backup as a tar archive", body = schemas::Bytes, content_type = "application/x-tar",
            headers(("Content-Disposition"), ("Vary")),
            examples(("archive" = (summary = "The first bytes of the archive", value = json!("kvstore-backup.json")))),
        ),
    ),
))]
pub(crate) async fn backup(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), &["rate_mb"])?;
    let rate_mb = query.get("rate_mb").map_or(Ok(BACKUP_RATE_MB_DEFAULT), parse_rate_mb)?;

    let body = if request.method() == Method::HEAD {
        // HEAD does not create a checkpoint because probes must be cheap. As a result, only a GET
        // request reveals whether a backup is possible.
        Body::new(UnknownLengthBody)
    } else {
        let backup = api.session.backup().await?;
        backup_archive::body(backup, TransferRate { bytes_per_second: rate_mb << 20 })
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

fn parse_rate_mb(text: &str) -> Result<u64, ApiProblem> {
    let rate = text.parse().ok().filter(|rate| *rate <= BACKUP_RATE_MB_MAX);
    rate.ok_or_else(|| {
        bad_query(format!(
            "rate_mb must be an integer number of MiB per second up to {BACKUP_RATE_MB_MAX}, or 0 \
             for no limit."
        ))
    })
}
