//! The [`Client`] type, which holds a connection pool for one server.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use kvstore_tls::TrustSource;
use kvstore_types::limits;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use rustls::ClientConfig;

use crate::{
    AddressError, ClientError, ImportOrigin,
    address::ServerAddress,
    limits::{CLIENT_CONNECT_MS_MAX, CLIENT_IDLE_MS_MAX},
    proxy::HttpsProxy,
    retries::Retries,
    write_queue::WriteQueue,
};

/// A client for one server. Cloning is cheap, and clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) address: ServerAddress,
    pub(crate) http: reqwest::Client,
    /// A request times out if the server sends nothing for this long.
    pub(crate) timeout: Duration,
    /// The address of the proxy, if one is used.
    pub(crate) proxy: Option<String>,
    pub(crate) retries: Retries,
    /// Whether the server has ever responded. If it has, a refused connection indicates an outage
    /// instead of a wrong address.
    pub(crate) has_responded: Arc<AtomicBool>,
    /// Whether a response has come from kvstore itself, which shows that the URL is correct.
    pub(crate) is_url_confirmed: Arc<AtomicBool>,
    /// The queue for small writes, if this is a client for bulk writes.
    pub(crate) write_queue: Option<Arc<Mutex<WriteQueue>>>,
    pub(crate) import_origin: Option<ImportOrigin>,
}

/// Connection options for a [`Client`].
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// The API token to send with each request.
    pub token: Option<String>,
    /// A request times out if the server sends nothing for this long. This also limits how long a
    /// call is retried.
    pub timeout: Duration,
    /// For `https://`, a PEM file with the CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// For `https://`, a PEM file with the server's own certificate. That certificate is trusted
    /// regardless of the host name. Any other certificate is trusted only if a CA in `ca_file`
    /// issued it.
    pub certificate: Option<PathBuf>,
    /// For `https://`, the proxy to tunnel through with `CONNECT`. It is not used for loopback
    /// addresses.
    pub proxy: Option<HttpsProxy>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            token: None,
            timeout: Duration::from_millis(limits::CLIENT_READ_MS_MAX),
            ca_file: None,
            certificate: None,
            proxy: None,
        }
    }
}

impl Client {
    /// Creates a client for the server at `url` (`http://host:port` or `https://host:port`) that
    /// sends `token` with each request. This does not connect yet.
    ///
    /// # Errors
    /// Fails if the URL or the token is invalid.
    pub fn new(url: &str, token: Option<&str>) -> Result<Self, ClientError> {
        Self::with_options(
            url,
            &ClientOptions { token: token.map(Into::into), ..ClientOptions::default() },
        )
    }

    /// Like [`Client::new`], but a request times out if the server sends nothing for `timeout`.
    ///
    /// # Errors
    /// Fails if the URL or the token is invalid.
    pub fn with_timeout(
        url: &str,
        token: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        Self::with_options(
            url,
            &ClientOptions { token: token.map(Into::into), timeout, ..ClientOptions::default() },
        )
    }

    /// Like [`Client::new`], but with all [`ClientOptions`].
    ///
    /// # Errors
    /// Fails if the URL, the token, the proxy or the certificates are invalid.
    pub fn with_options(url: &str, options: &ClientOptions) -> Result<Self, ClientError> {
        let address = ServerAddress::parse(url)?;
        let tls = tls_config(&address, options);
        Self::build(address, options, tls)
    }

    /// Creates a client that accepts any certificate and sends no token. It is meant for health
    /// checks of a server on the same machine.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub fn unverified(url: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::build(
            ServerAddress::parse(url)?,
            &ClientOptions { timeout, ..ClientOptions::default() },
            kvstore_tls::unverified_config(),
        )
    }

    /// Returns this client with a different retry policy.
    #[must_use]
    pub fn with_retries(self, retries: Retries) -> Self {
        Self { retries, ..self }
    }

    fn build(
        address: ServerAddress,
        options: &ClientOptions,
        tls: Result<ClientConfig, String>,
    ) -> Result<Self, ClientError> {
        let headers = default_headers(options)?;
        let (proxy, proxy_address) = resolve_proxy(&address, options)?.unzip();

        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.map_err(AddressError::Authorities)?)
            .default_headers(headers)
            .user_agent(concat!("kvstore/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(options.timeout.min(Duration::from_millis(CLIENT_CONNECT_MS_MAX)))
            .read_timeout(options.timeout)
            .pool_idle_timeout(Duration::from_millis(CLIENT_IDLE_MS_MAX))
            // A proxy such as nginx may add a header whose value spans several lines.
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            // Do not follow redirects, which could send a write and the token to an unintended
            // host.
            .redirect(reqwest::redirect::Policy::none())
            // All retries are handled in `send.rs`.
            .retry(reqwest::retry::never())
            // Ignore proxy variables, because only the binary may read the environment.
            .no_proxy();
        if let Some(proxy) = proxy {
            builder = builder.proxy(proxy);
        }

        let http = builder.build().map_err(|error| ClientError::Connect {
            url: address.as_str().into(),
            reason: error.to_string(),
        })?;
        Ok(Self {
            address,
            http,
            timeout: options.timeout,
            proxy: proxy_address,
            retries: Retries::default(),
            has_responded: Arc::default(),
            is_url_confirmed: Arc::default(),
            write_queue: None,
            import_origin: None,
        })
    }

    /// Returns the server's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        self.address.as_str()
    }
}

/// Returns the headers that are sent with every request.
fn default_headers(options: &ClientOptions) -> Result<HeaderMap, AddressError> {
    let mut headers = HeaderMap::new();
    if let Some(token) = &options.token {
        let mut bearer =
            HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| AddressError::Token)?;
        bearer.set_sensitive(true);
        headers.insert(AUTHORIZATION, bearer);
    }
    Ok(headers)
}

/// Returns the proxy and its address for messages, or `None` if the client connects directly.
fn resolve_proxy(
    address: &ServerAddress,
    options: &ClientOptions,
) -> Result<Option<(reqwest::Proxy, String)>, AddressError> {
    let Some(proxy) = &options.proxy else { return Ok(None) };
    if !address.is_encrypted() || proxy.is_bypassed_for(address.as_str()) {
        return Ok(None);
    }
    proxy.resolve().map(Some)
}

fn tls_config(address: &ServerAddress, options: &ClientOptions) -> Result<ClientConfig, String> {
    if !address.is_encrypted() {
        return kvstore_tls::config_without_roots();
    }

    let ca_file = options.ca_file.as_deref();
    match &options.certificate {
        Some(certificate) => kvstore_tls::known_certificate_config(certificate, ca_file),
        None => kvstore_tls::client_config(ca_file.map_or(TrustSource::System, TrustSource::File)),
    }
}
