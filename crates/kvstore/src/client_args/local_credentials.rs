//! Finds the token and the certificates for the local server, which is the server that the
//! command's own environment configures. For example, a command that runs in the server's container
//! needs no options to connect.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use kvstore_client::ClientOptions;

use crate::{
    serve::tls::certificate_file,
    settings::{self, ServerSettings},
};

/// Returns the server's root token. An unreadable token file only causes a warning, because some
/// requests need no token.
pub(super) fn root_token(server: &ServerSettings) -> Option<String> {
    let Some(path) = &server.token_file else { return server.token.clone() };

    // Reading a pipe would block, or consume the command's input.
    if path.exists() && !path.is_file() {
        return None;
    }

    match settings::read_token(path) {
        Ok(token) => Some(token),
        Err(error) => {
            // Ignore a write error, because there is nowhere to report it.
            let _ = writeln!(io::stderr(), "warning: {error:#}; continuing without a token");
            None
        }
    }
}

/// Trusts the server's exact certificate, because the certificate may not list the IP address that
/// is used to reach it. Also trusts the server's CA file, unless `options` already has one.
pub(super) fn trust_certificate(server: &ServerSettings, options: &mut ClientOptions) {
    if options.ca_file.is_none() {
        options.ca_file = readable_ca_file(server);
    }
    options.certificate = pinned_certificate(server);
}

fn readable_ca_file(server: &ServerSettings) -> Option<PathBuf> {
    server.tls.ca_file().filter(|path| is_readable(path)).map(Path::to_owned)
}

/// Returns the server's certificate file, unless it is a self-signed one that cannot be read.
fn pinned_certificate(server: &ServerSettings) -> Option<PathBuf> {
    let path = certificate_file(server)?;
    if server.tls.is_self_signed() && !is_readable(&path) {
        return None;
    }
    Some(path)
}

/// The server's files may be readable only by the server's user.
fn is_readable(path: &Path) -> bool {
    path.is_file() && File::open(path).is_ok()
}
