//! Defines `ConnectTarget`, which stores the database address and opens all connections to it.
//!
//! With several hosts, it looks for one that accepts writes. It starts with the host that most
//! recently accepted a connection, and then tries the others in order. As in libpq, each host has a
//! timeout that covers name resolution, TCP, TLS and login, so a host that hangs does not prevent
//! trying the next. Standbys are skipped. A read-only primary is used if no host accepts writes.

use std::{fmt::Display, net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Client, Config, Connection, Error, SimpleQueryMessage, Socket,
    config::{
        Host, LoadBalanceHosts, SslMode as DriverSslMode, SslNegotiation, TargetSessionAttrs,
    },
    error::SqlState,
};

use super::{
    announced_process::announced_process_id,
    tls::{PostgresTlsConnector, PostgresTlsStream, SYSTEM, SslMode, connector},
};
use crate::database::{
    errors::{
        classify::{describe_error, describe_tls_failure},
        connect::ConnectError,
    },
    limits::{DATABASE_CONNECT_MS_MAX, DATABASE_HOST_MS_MAX},
};

/// The future that performs the I/O for a `Client`.
pub(crate) type ConnectionDriver = Connection<Socket, PostgresTlsStream>;

const DEFAULT_PORT: u16 = 5432;

/// An established connection.
pub(crate) struct EstablishedConnection {
    pub(crate) client: Client,
    pub(crate) driver: ConnectionDriver,
    /// Whether the server is a read-only primary.
    pub(crate) is_read_only: bool,
    /// Whether the connection leads through a pooler (`announced_process.rs`).
    pub(crate) has_pooler: bool,
}

#[derive(Clone)]
pub(crate) struct ConnectTarget {
    pub(crate) config: Config,
    /// These replace the hosts and addresses in `config`, which cannot be removed from it.
    pub(super) hosts: Vec<Host>,
    pub(super) addresses: Vec<IpAddr>,
    /// Either one port for all hosts, or one port per host.
    ports: Vec<u16>,
    pub(super) tls: PostgresTlsConnector,
    mode: SslMode,
    /// The TLS settings that were turned off because all hosts are Unix sockets.
    unused_tls: Option<(SslMode, Option<String>)>,
    preference: Arc<Mutex<HostPreference>>,
}

/// Determines which host the next connection attempt tries first.
#[derive(Debug, Clone, Copy, Default)]
struct HostPreference {
    last_successful: Option<RespondingHost>,
    /// The host that follows the last one tried. If `last_successful` is `None`, the next attempt
    /// starts here, because an attempt may time out before it has tried all hosts.
    next: usize,
}

/// The host that responded last, with the address to which its name resolved.
#[derive(Debug, Clone, Copy)]
struct RespondingHost {
    host: usize,
    address: Option<IpAddr>,
}

/// Omits the address, which may contain a password.
impl std::fmt::Debug for ConnectTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl ConnectTarget {
    /// Validates the address and the TLS settings.
    ///
    /// # Errors
    /// Returns a one-sentence description of an invalid setting.
    pub(crate) fn new(
        config: Config,
        ports: Vec<u16>,
        mode: Option<&str>,
        roots: Option<&str>,
    ) -> Result<Self, String> {
        // Specifying CA certificates without a mode implies verification, which `prefer` would not
        // do.
        let default = if roots.is_some() { SslMode::VerifyFull } else { SslMode::default() };
        let mut mode: SslMode = mode.map(str::parse).transpose()?.unwrap_or(default);
        if roots == Some(SYSTEM) && mode != SslMode::VerifyFull {
            // As in libpq, the host name must be verified, because anyone can get a certificate
            // from a public CA.
            return Err("sslrootcert=system requires sslmode=verify-full".into());
        }

        let may_skip_tls = matches!(mode, SslMode::Disable | SslMode::Allow | SslMode::Prefer);
        if config.get_ssl_negotiation() == SslNegotiation::Direct && may_skip_tls {
            return Err("sslnegotiation=direct requires sslmode=require or a stricter mode".into());
        }

        check_list_lengths(&config, &ports)?;

        // As in libpq, TLS is not used over a Unix socket.
        let mut unused_tls = None;
        if has_only_unix_sockets(&config) {
            unused_tls = Some((mode, roots.map(String::from)));
            mode = SslMode::Disable;
        }

        Ok(Self {
            tls: connector(mode, roots)?,
            hosts: config.get_hosts().to_vec(),
            addresses: config.get_hostaddrs().to_vec(),
            config,
            ports,
            mode,
            unused_tls,
            preference: Arc::default(),
        })
    }

    /// Returns a target for another server, with the same credentials and TLS settings.
    pub(crate) fn for_server(&self, host: &str, port: u16) -> Result<Self, String> {
        let mut target = Self {
            hosts: vec![Host::Tcp(host.to_owned())],
            addresses: Vec::new(),
            ports: vec![port],
            preference: Arc::default(),
            ..self.clone()
        };

        if let Some((mode, roots)) = target.unused_tls.take() {
            target.tls = connector(mode, roots.as_deref())?;
            target.mode = mode;
        }
        Ok(target)
    }

    /// Returns the total timeout for connecting and setting up the session.
    pub(crate) fn connect_timeout_total(&self) -> Duration {
        let others = self.host_count().saturating_sub(1);
        Duration::from_millis(DATABASE_CONNECT_MS_MAX)
            + self.host_timeout() * u32::try_from(others).unwrap_or(u32::MAX)
    }

    pub(crate) fn port(&self, host: usize) -> u16 {
        self.ports.get(host).or(self.ports.first()).copied().unwrap_or(DEFAULT_PORT)
    }

    fn host_count(&self) -> usize {
        self.hosts.len().max(self.addresses.len())
    }

    fn host_timeout(&self) -> Duration {
        // As in libpq, a timeout of 0 counts as unset. The result never exceeds the overall
        // connection timeout.
        let given = self.config.get_connect_timeout().filter(|given| !given.is_zero());
        given
            .copied()
            .unwrap_or(Duration::from_millis(DATABASE_HOST_MS_MAX))
            .min(Duration::from_millis(DATABASE_CONNECT_MS_MAX))
    }

    pub(crate) async fn connect(&self) -> Result<EstablishedConnection, ConnectError> {
        let mut read_only = None;
        let mut failure = None;

        for host in self.order() {
            self.preference.lock().next = host + 1;
            match self.connect_host(host).await {
                Ok(connection) if !connection.is_read_only => return Ok(connection),
                Ok(connection) => read_only = read_only.or(Some(connection)),
                Err(error) => failure = Some(error),
            }
        }

        read_only.ok_or_else(|| {
            failure.unwrap_or_else(|| ConnectError::Host("no host is specified".into()))
        })
    }

    /// Returns the host indexes in the order in which to try them.
    fn order(&self) -> Vec<usize> {
        let hosts = self.host_count().max(1);
        let preference = *self.preference.lock();

        let is_random = self.config.get_load_balance_hosts() == LoadBalanceHosts::Random;
        let first = if is_random { None } else { preference.last_successful.map(|last| last.host) };
        let start =
            if is_random { getrandom::u32().unwrap_or_default() as usize } else { preference.next };

        let others = (0..hosts)
            .map(|offset| start.wrapping_add(offset) % hosts)
            .filter(|host| Some(*host) != first);
        first.into_iter().chain(others).collect()
    }

    async fn connect_host(&self, host: usize) -> Result<EstablishedConnection, ConnectError> {
        let addresses = self.addresses(host, self.last_address_of(host)).await?;

        let mut failure = None;
        for address in addresses {
            let error = match timeout(self.host_timeout(), self.connect_to(host, address)).await {
                Ok(Ok(connection)) => {
                    self.preference.lock().last_successful = Some(RespondingHost { host, address });
                    return Ok(connection);
                }
                Ok(Err(error)) => error,
                Err(_) => self.host_error(host, "did not respond in time"),
            };

            // An error from a server is more informative than a failure to connect to another
            // address.
            if !failure.as_ref().is_some_and(ConnectError::is_from_server) {
                failure = Some(error);
            }
        }

        self.stop_preferring(host);
        Err(failure.unwrap_or_else(|| self.host_error(host, "has no address")))
    }

    /// Returns the address at which `host` responded, if it is the host that responded last.
    fn last_address_of(&self, host: usize) -> Option<IpAddr> {
        let last = self.preference.lock().last_successful?;
        if last.host == host { last.address } else { None }
    }

    fn stop_preferring(&self, host: usize) {
        let mut preference = self.preference.lock();
        if preference.last_successful.is_some_and(|last| last.host == host) {
            preference.last_successful = None;
        }
    }

    /// Resolves a host to its addresses, with `preferred` at the front. `None` stands for a Unix
    /// socket.
    async fn addresses(
        &self,
        host: usize,
        preferred: Option<IpAddr>,
    ) -> Result<Vec<Option<IpAddr>>, ConnectError> {
        if let Some(address) = self.addresses.get(host) {
            return Ok(vec![Some(*address)]);
        }
        let Some(Host::Tcp(name)) = self.hosts.get(host) else {
            return Ok(vec![None]);
        };

        let found = timeout(self.host_timeout(), lookup_host((name.as_str(), 0)))
            .await
            .map_err(|_| cannot_resolve(name, "the lookup timed out"))?
            .map_err(|error| cannot_resolve(name, error))?;

        let mut addresses: Vec<_> = found.map(|found| Some(found.ip())).collect();
        addresses.dedup();
        addresses.sort_by_key(|address| preferred.is_none() || *address != preferred);
        Ok(addresses)
    }

    /// Connects to one address with the configured TLS mode, and checks whether the server accepts
    /// writes.
    async fn connect_to(
        &self,
        host: usize,
        address: Option<IpAddr>,
    ) -> Result<EstablishedConnection, ConnectError> {
        let (initial, fallback) = self.mode.attempts();
        let connected = self.address_config(host, address, initial).connect(self.tls.clone()).await;
        let (client, mut driver) = match (connected, fallback) {
            (Err(error), Some(fallback)) if should_try_tls_fallback(&error) => {
                let connected =
                    self.address_config(host, address, fallback).connect(self.tls.clone()).await?;
                if fallback == DriverSslMode::Disable {
                    warn_unencrypted(&error);
                }
                connected
            }
            (connected, _) => connected?,
        };

        let sql = first_query(announced_process_id(&client).await);
        let query = client.simple_query(&sql);
        let messages = tokio::select! {
            biased;
            messages = query => messages?,
            result = &mut driver => {
                result?;
                return Err(self.host_error(host, "closed the connection"));
            }
        };

        let row = messages.iter().find_map(|message| {
            if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None }
        });
        let is_standby = row.is_some_and(|row| row.get(0) == Some("t"));
        if is_standby {
            return Err(self.host_error(host, "is a standby, which does not accept writes"));
        }

        let is_read_only = row.is_some_and(|row| row.get(1) == Some("on"));
        let has_pooler = row.is_none_or(|row| row.get(2) != Some("t"));
        Ok(EstablishedConnection { client, driver, is_read_only, has_pooler })
    }

    /// Builds the configuration for connecting to a single address.
    fn address_config(&self, host: usize, address: Option<IpAddr>, mode: DriverSslMode) -> Config {
        let shared_config = &self.config;
        let mut address_config = Config::new();

        match self.hosts.get(host) {
            Some(Host::Tcp(name)) => address_config.host(name),
            Some(Host::Unix(socket_dir)) => address_config.host_path(socket_dir),
            // `tokio_postgres` needs a name for TLS, whereas libpq needs one only to verify it.
            None if self.mode != SslMode::VerifyFull => address_config.host(self.name(host)),
            None => &mut address_config,
        };

        if let Some(address) = address {
            address_config.hostaddr(address);
        }

        macro_rules! copy {
            ($($get:ident: $set:ident),+ $(,)?) => { $(if let Some(value) = shared_config.$get() { address_config.$set(value); })+ };
        }
        copy!(
            get_user: user, get_password: password, get_dbname: dbname, get_options: options, get_application_name: application_name,
            get_keepalives_interval: keepalives_interval, get_keepalives_retries: keepalives_retries,
        );

        if let Some(limit) = shared_config.get_tcp_user_timeout() {
            address_config.tcp_user_timeout(*limit);
        }

        address_config
            .port(self.port(host))
            .keepalives(shared_config.get_keepalives())
            .keepalives_idle(shared_config.get_keepalives_idle())
            .connect_timeout(self.host_timeout())
            .channel_binding(shared_config.get_channel_binding())
            .ssl_mode(mode)
            .ssl_negotiation(shared_config.get_ssl_negotiation())
            .target_session_attrs(TargetSessionAttrs::Any);
        address_config
    }

    pub(crate) fn first_address(&self) -> String {
        format!("{}:{}", self.name(0), self.port(0))
    }

    fn host_error(&self, host: usize, problem: &str) -> ConnectError {
        ConnectError::Host(format!("{} {problem}", self.name(host)))
    }

    /// Returns the name of a host for use in messages.
    fn name(&self, host: usize) -> String {
        match (self.hosts.get(host), self.addresses.get(host)) {
            (Some(Host::Tcp(name)), _) => name.clone(),
            (Some(Host::Unix(socket_dir)), _) => socket_dir.display().to_string(),
            (None, Some(address)) => address.to_string(),
            (None, None) => "the host".into(),
        }
    }
}

/// Returns a query for whether the server is a standby, whether it is read-only, and whether the
/// connection is direct.
///
/// The query also names a direct session, unless it has a name. As a startup parameter, that name
/// would pass through PgBouncer, which leaves it to the next client that has none.
fn first_query(announced_process_id: Option<i32>) -> String {
    let is_direct = format!("pg_backend_pid() = {}", announced_process_id.unwrap_or_default());
    format!(
        "SELECT pg_is_in_recovery(), current_setting('transaction_read_only'), {is_direct}, \
         CASE WHEN {is_direct} AND current_setting('application_name') = '' \
         THEN set_config('application_name', 'kvstore', false) END"
    )
}

/// Checks that the lists of hosts, addresses and ports have compatible lengths.
fn check_list_lengths(config: &Config, ports: &[u16]) -> Result<(), String> {
    let hosts = config.get_hosts().len();
    let addresses = config.get_hostaddrs().len();
    if hosts > 0 && addresses > 0 && hosts != addresses {
        return Err(format!("{hosts} hosts are specified, but {addresses} addresses (hostaddr)"));
    }

    let count = hosts.max(addresses);
    if ports.len() > 1 && ports.len() != count {
        return Err(format!(
            "{} ports are specified for {count} hosts; specify either one port or one per host",
            ports.len()
        ));
    }
    Ok(())
}

fn has_only_unix_sockets(config: &Config) -> bool {
    let hosts = config.get_hosts();
    config.get_hostaddrs().is_empty()
        && !hosts.is_empty()
        && hosts.iter().all(|host| matches!(host, Host::Unix(_)))
}

fn cannot_resolve(name: &str, reason: impl Display) -> ConnectError {
    ConnectError::Host(format!("cannot resolve {name}: {reason}"))
}

/// Returns whether switching between TLS and plaintext may help, because TLS failed or no
/// `pg_hba.conf` rule matches this kind of connection.
fn should_try_tls_fallback(error: &Error) -> bool {
    describe_tls_failure(error).is_some()
        || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

fn warn_unencrypted(error: &Error) {
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        let reason = describe_error(error);
        tracing::warn!(
            reason,
            "connections to the database are not encrypted, although it supports TLS; fix the \
             cause and set sslmode=require to prevent this fallback, or accept plaintext with \
             sslmode=disable"
        );
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_units_of_libpq() {
        let text = "host=db tcp_user_timeout=5000 connect_timeout=5 keepalives_idle=5 keepalives_interval=5";
        let target = ConnectTarget::new(text.parse().unwrap(), Vec::new(), None, None).unwrap();
        let config = target.address_config(0, None, DriverSslMode::Disable);

        let durations = [
            config.get_tcp_user_timeout().copied(),
            config.get_connect_timeout().copied(),
            Some(config.get_keepalives_idle()),
            config.get_keepalives_interval(),
        ];
        assert_eq!(durations, [Some(Duration::from_secs(5)); 4]);
    }
}
