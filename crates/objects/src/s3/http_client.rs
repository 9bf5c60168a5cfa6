//! Builds the HTTP client of `transport.rs`, with the certificates and the proxy that the
//! environment specifies.

use std::{path::Path, time::Duration};

use kvstore_tls::TrustSource;
use reqwest::{Client, ClientBuilder, NoProxy, Proxy};

use crate::{aws_settings::AwsSettings, failure::root_cause, location::LocationError};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long idle connections are kept. S3 closes them after 20 seconds.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Creates a client for URLs that have the same scheme as `url`.
pub(super) fn build_client(url: &str, settings: &AwsSettings) -> Result<Client, LocationError> {
    let builder = Client::builder()
        .user_agent(concat!("kvstore/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        // A proxy such as nginx may add a header whose value spans several lines.
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        // Do not follow redirects, which could send data to a host that the operator did not
        // configure.
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .no_proxy();
    let builder = configure_tls_and_proxy(builder, url, settings)?;

    builder.build().map_err(|error| LocationError::new(root_cause(&error)))
}

/// Configures the trusted certificates and the proxy. Plain HTTP uses neither.
fn configure_tls_and_proxy(
    builder: ClientBuilder,
    url: &str,
    settings: &AwsSettings,
) -> Result<ClientBuilder, LocationError> {
    if !url.starts_with("https:") {
        let tls = kvstore_tls::config_without_roots().map_err(LocationError::new)?;
        return Ok(builder.tls_backend_preconfigured(tls));
    }

    let trust = settings
        .get("AWS_CA_BUNDLE")
        .map_or(TrustSource::System, |file| TrustSource::SystemAndFile(Path::new(file)));
    let tls = kvstore_tls::client_config(trust).map_err(LocationError::new)?;
    let builder = builder.tls_backend_preconfigured(tls);

    Ok(match proxy(settings)? {
        Some(proxy) => builder.proxy(proxy),
        None => builder,
    })
}

fn proxy(settings: &AwsSettings) -> Result<Option<Proxy>, LocationError> {
    let Some((name, url)) = settings.first(&["https_proxy", "HTTPS_PROXY"]) else {
        return Ok(None);
    };
    let proxy = Proxy::https(url).map_err(|_| {
        LocationError::new(format!("{name} is not a valid URL; use http://HOST:PORT"))
    })?;

    let exclusions = settings.first(&["no_proxy", "NO_PROXY"]).map_or("", |(_, hosts)| hosts);
    let no_proxy = NoProxy::from_string(&format!("localhost,127.0.0.0/8,::1,{exclusions}"));
    Ok(Some(proxy.no_proxy(no_proxy)))
}
