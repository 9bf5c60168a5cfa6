//! Reloads the root token when its file changes or on SIGHUP, so that the token can be rotated
//! without a restart.

use std::path::{Path, PathBuf};

use kvstore_service::Service;
use kvstore_storage::job_health;

use crate::{serve::reload::ReloadWatcher, settings};

/// Watches the token file and applies each valid new token.
pub(crate) async fn watch(path: PathBuf, service: Service) {
    let Ok(mut reloads) = ReloadWatcher::new(vec![path.clone()]) else { return };
    loop {
        reloads.next().await;
        reload_token(&path, &service);
    }
}

/// Applies the token in the file if it is valid, and reports the result.
fn reload_token(path: &Path, service: &Service) {
    let result = settings::read_token(path);

    // The health response needs no token, so it must not describe the file's content.
    let public_result =
        result.as_ref().map_err(|_| "the previous token stays valid until you fix the file");
    job_health::record_without_retry("reload the token file", &public_result);

    match result {
        Ok(token) => {
            service.token_cache().set_root(&token);
            tracing::info!(path = %path.display(), "reloaded the token");
        }
        Err(error) => tracing::error!(
            error = format!("{error:#}"),
            "failed to reload the token; continuing to use the previous one. Fix the file named \
             by KVSTORE_TOKEN_FILE"
        ),
    }
}
