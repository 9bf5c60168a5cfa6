//! The file of the server's token, read again when it changes and on SIGHUP: so the token is changed without a restart.

use std::path::PathBuf;

use kvstore_service::Service;

use crate::{serve::reload::ReloadWatcher, settings};

/// Takes the token from its file whenever it is to be reloaded.
pub(crate) async fn watch(path: PathBuf, service: Service) {
    let Ok(mut reloads) = ReloadWatcher::new(vec![path.clone()]) else { return };
    loop {
        reloads.next().await;
        match settings::from_file(&path) {
            Ok(token) => {
                service.token_cache().set_root(&token);
                tracing::info!(path = %path.display(), "the token was read again");
            }
            Err(error) => {
                tracing::error!(error = format!("{error:#}"), "the token stays as it was")
            }
        }
    }
}
