//! `Client`: one server, one pool of connections.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use kvstore_tls::TrustSource;
use kvstore_types::limits;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use rustls::ClientConfig;

use crate::{
    AddressError, ClientError,
    address::ServerAddress,
    limits::{CLIENT_CONNECT_MS_MAX, CLIENT_IDLE_MS_MAX},
    proxy::HttpsProxy,
    retries::Retries,
};

/// A client of one server. Cheap to clone; clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) address: ServerAddress,
    pub(crate) http: reqwest::Client,
    /// After so much silence a request is given up.
    pub(crate) timeout: Duration,
    /// The address of the proxy on the way, if there is one.
    pub(crate) proxy: Option<String>,
    pub(crate) retries: Retries,
    /// Once it has, a refused connection is an outage, and no wrong address.
    pub(crate) has_responded: Arc<AtomicBool>,
}

/// How a client speaks to its server.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// Is sent with each request.
    pub token: Option<String>,
    /// A request is given up when the server has been silent for so long, and a call is repeated for so long.
    pub timeout: Duration,
    /// For `https://`: a PEM file with the authorities that are trusted, in place of those of the machine.
    pub ca_file: Option<PathBuf>,
    /// For `https://`: a PEM file with the certificate of the server itself. It is trusted by whatever name it is reached, and no other is
    /// but those that `ca_file` vouches for.
    pub certificate: Option<PathBuf>,
    /// For `https://`: the proxy that connects to the server (CONNECT), unless that is on loopback.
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
    /// A client of the server at `url` (`http://host:port`, or `https://`), which sends `token` with each request. Nothing is connected yet.
    ///
    /// # Errors
    /// The URL or the token can't be used.
    pub fn new(url: &str, token: Option<&str>) -> Result<Self, ClientError> {
        Self::with_options(
            url,
            &ClientOptions { token: token.map(Into::into), ..ClientOptions::default() },
        )
    }

    /// The same, which gives up on a request when its server has been silent for so long.
    ///
    /// # Errors
    /// The URL or the token can't be used.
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

    /// The same, with more to choose.
    ///
    /// # Errors
    /// The URL, the token or the authorities can't be used.
    pub fn with_options(url: &str, options: &ClientOptions) -> Result<Self, ClientError> {
        let address = ServerAddress::parse(url)?;
        let tls = tls(&address, options);
        Self::build(address, options, tls)
    }

    /// A client that takes any certificate, and has no token: for the health check of a server on the same machine.
    ///
    /// # Errors
    /// The URL can't be used.
    pub fn unverified(url: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::build(
            ServerAddress::parse(url)?,
            &ClientOptions { timeout, ..ClientOptions::default() },
            kvstore_tls::unverified_config(),
        )
    }

    /// The same client, which repeats calls in another way.
    #[must_use]
    pub fn with_retries(self, retries: Retries) -> Self {
        Self { retries, ..self }
    }

    fn build(
        address: ServerAddress,
        options: &ClientOptions,
        tls: Result<ClientConfig, String>,
    ) -> Result<Self, ClientError> {
        let mut headers = HeaderMap::new();
        if let Some(token) = &options.token {
            let mut bearer = HeaderValue::try_from(format!("Bearer {token}"))
                .map_err(|_| AddressError::Token)?;
            bearer.set_sensitive(true);
            headers.insert(AUTHORIZATION, bearer);
        }
        let proxy = options
            .proxy
            .as_ref()
            .filter(|proxy| address.is_encrypted() && !proxy.is_bypassed_for(address.host()));
        let (proxy, proxy_address) = proxy.map(HttpsProxy::resolve).transpose()?.unzip();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.map_err(AddressError::Authorities)?)
            .default_headers(headers)
            .user_agent(concat!("kvstore/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(options.timeout.min(Duration::from_millis(CLIENT_CONNECT_MS_MAX)))
            .read_timeout(options.timeout)
            .pool_idle_timeout(Duration::from_millis(CLIENT_IDLE_MS_MAX))
            // A redirect would send a write, and the token, to a place that nobody chose.
            .redirect(reqwest::redirect::Policy::none())
            // What is sent again is decided in send.rs alone.
            .retry(reqwest::retry::never())
            // Proxies come from the environment, which only the binary may read.
            .no_proxy();
        let http = match proxy {
            Some(proxy) => http.proxy(proxy),
            None => http,
        };
        let http = http.build().map_err(|error| ClientError::Connect {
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
        })
    }

    /// The server's URL.
    #[must_use]
    pub fn url(&self) -> &str {
        self.address.as_str()
    }
}

fn tls(address: &ServerAddress, options: &ClientOptions) -> Result<ClientConfig, String> {
    if let Some(certificate) = options.certificate.as_deref().filter(|_| address.is_encrypted()) {
        return kvstore_tls::known_certificate_config(certificate, options.ca_file.as_deref());
    }
    if address.is_encrypted() {
        return kvstore_tls::client_config(
            options.ca_file.as_deref().map_or(TrustSource::System, TrustSource::File),
        );
    }
    kvstore_tls::config_without_roots()
}
