//! Builds the Redis client from the cache's URL and TLS settings, without connecting.

use kvstore_tls as tls;
use redis::{Client, ConnectionAddr, IntoConnectionInfo, TlsCertificates};

use super::config::CacheConfig;

/// Returns a client for the configured Redis URL, if there is one.
pub(super) fn client(config: &CacheConfig) -> Result<Option<Client>, String> {
    config.url.as_deref().map(|url| build_client(url, config)).transpose()
}

fn build_client(url: &str, config: &CacheConfig) -> Result<Client, String> {
    let info = url.into_connection_info().map_err(|error| error.to_string())?;
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    let info = info.set_tcp_settings(tcp);

    match (info.addr(), &config.ca_file) {
        (ConnectionAddr::TcpTls { insecure: true, .. }, _) => {
            Err("#insecure is not supported because it disables server verification; specify the \
                server's CA certificate with --redis-ca-file"
                .into())
        }
        (ConnectionAddr::TcpTls { .. }, Some(path)) => {
            let certificates =
                TlsCertificates { client_tls: None, root_cert: Some(tls::read_ca_pem(path)?) };
            Client::build_with_tls(info, certificates).map_err(|error| error.to_string())
        }
        (ConnectionAddr::TcpTls { .. }, None) => {
            // Only check that the system has CA certificates, so that their absence is reported
            // now.
            tls::load_system_roots()?;
            Client::open(info).map_err(|error| error.to_string())
        }
        (_, Some(_)) => {
            Err("--redis-ca-file is set, but the URL does not start with rediss://".into())
        }
        (_, None) => Client::open(info).map_err(|error| error.to_string()),
    }
}
