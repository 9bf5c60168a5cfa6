//! Announces that the server is ready, once its sockets are listening.

use std::io::{self, Write};

use crate::{
    serve::{banner, database, socket::ListenAddresses, tls::ServerTls},
    settings::{ServerSettings, StorageBackend},
    systemd,
};

/// Prints the banner, and tells the log and the service manager that the server is ready.
pub(super) fn announce(
    settings: &ServerSettings,
    addresses: ListenAddresses,
    tls: Option<&ServerTls>,
) {
    let address = addresses.http;
    let data = data_location(settings);
    let archive = settings.archive.location().ok().flatten();

    let banner = banner::Banner {
        scheme: settings.tls.scheme(),
        address,
        redis: addresses.redis,
        data: &data,
        memory_mb: settings.memory_mb,
        archive: archive.as_ref(),
        needs_token: settings.token.is_some(),
        self_signed_cert: tls.and_then(ServerTls::self_signed_path),
    };

    if !systemd::logs_to_journal() {
        // Keep serving even if stderr is closed.
        let _ = io::stderr().write_all(banner.text().as_bytes());
    }

    tracing::info!(%address, data, "serving");
    if let Err(error) = systemd::notify_ready() {
        tracing::warn!(%error, "failed to notify the service manager that the server is ready");
    }
}

/// Describes where the data is stored.
fn data_location(settings: &ServerSettings) -> String {
    match settings.storage {
        StorageBackend::Embedded => {
            let path = std::path::absolute(&settings.data_dir);
            path.as_ref().unwrap_or(&settings.data_dir).display().to_string()
        }
        // Show only the address, because the URL may contain a password.
        StorageBackend::Postgres => match database::config(settings) {
            Ok(config) => format!("PostgreSQL at {}", config.display_address()),
            Err(_) => String::new(),
        },
    }
}
