//! `ConnectTarget`: where the database is, and the one way to connect to it.
//!
//! Of several hosts one is looked for that takes writes: first the one that answered last, then the
//! others in their order. Each has a time limit over name, TCP, TLS and login, as with libpq, so
//! one that hangs does not hide the next. A standby is passed over. A primary that is read-only is
//! taken where no host takes writes.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{net::lookup_host, time::timeout};
use tokio_postgres::{
    Client, Config, Connection, Error, SimpleQueryMessage, Socket,
    config::{Host, LoadBalanceHosts, SslMode as Asked, TargetSessionAttrs},
    error::SqlState,
};

use super::{
    error::ConnectError,
    limits::{DATABASE_CONNECT_MS_MAX, DATABASE_HOST_MS_MAX},
    tls::{SYSTEM, SslMode, Stream, Tls, connector, describe_tls_failure},
};

/// The connection that a client's requests go over.
pub(super) type Driver = Connection<Socket, Stream>;

/// Asks whether a server is a standby, and whether it takes writes.
const QUERY_SERVER_ROLE: &str =
    "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')";

/// A connection that was made.
pub(super) struct EstablishedConnection {
    pub(super) client: Client,
    pub(super) driver: Driver,
    /// Whether the server is a primary that takes no writes.
    pub(super) is_read_only: bool,
}

#[derive(Clone)]
pub(super) struct ConnectTarget {
    pub(super) config: Config,
    /// One for all hosts, or one for each.
    ports: Vec<u16>,
    pub(super) tls: Tls,
    mode: SslMode,
    preference: Arc<Mutex<HostPreference>>,
}

/// With which host the next attempt begins.
#[derive(Debug, Clone, Copy, Default)]
struct HostPreference {
    /// The host that answered last, with the address that its name led to.
    last_successful: Option<(usize, Option<IpAddr>)>,
    /// Where none has: the one after the last that was tried. An attempt may be given up before it came to the others.
    next: usize,
}

/// The address may hold a password.
impl std::fmt::Debug for ConnectTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").field("mode", &self.mode).finish_non_exhaustive()
    }
}

impl ConnectTarget {
    /// An address with what is asked of TLS.
    ///
    /// # Errors
    /// One sentence: it can't be used.
    pub(super) fn new(
        config: Config,
        ports: Vec<u16>,
        mode: Option<&str>,
        roots: Option<&str>,
    ) -> Result<Self, String> {
        // An authority without a mode means more than `prefer`, which asks for no certificate.
        let default = if roots.is_some() { SslMode::VerifyFull } else { SslMode::default() };
        let mut mode: SslMode = mode.map(str::parse).transpose()?.unwrap_or(default);
        if roots == Some(SYSTEM) && mode != SslMode::VerifyFull {
            // As with libpq: anybody can have a certificate of the authorities that everybody trusts.
            return Err("sslrootcert=system needs sslmode=verify-full".into());
        }
        let (hosts, addresses) = (config.get_hosts(), config.get_hostaddrs());
        if !hosts.is_empty() && !addresses.is_empty() && hosts.len() != addresses.len() {
            return Err(format!(
                "{} hosts are named, and {} addresses (hostaddr)",
                hosts.len(),
                addresses.len()
            ));
        }
        let count = hosts.len().max(addresses.len());
        if ports.len() > 1 && ports.len() != count {
            return Err(format!(
                "{} ports are given for {count} hosts; give one, or one for each",
                ports.len()
            ));
        }
        // As with libpq, TLS is not spoken over a socket of this machine.
        if addresses.is_empty()
            && !hosts.is_empty()
            && hosts.iter().all(|host| matches!(host, Host::Unix(_)))
        {
            mode = SslMode::Disable;
        }
        Ok(Self { tls: connector(mode, roots)?, config, ports, mode, preference: Arc::default() })
    }

    /// How long connecting may take, with what follows it.
    pub(super) fn connect_max(&self) -> Duration {
        let others = self.hosts().saturating_sub(1);
        Duration::from_millis(DATABASE_CONNECT_MS_MAX)
            + self.host_max() * u32::try_from(others).unwrap_or(u32::MAX)
    }

    pub(super) fn port(&self, host: usize) -> u16 {
        self.ports.get(host).or(self.ports.first()).copied().unwrap_or(5432)
    }

    fn hosts(&self) -> usize {
        self.config.get_hosts().len().max(self.config.get_hostaddrs().len())
    }

    fn host_max(&self) -> Duration {
        // As with libpq, 0 is no limit; here that is as long as connecting may take at all.
        let given = self.config.get_connect_timeout().filter(|given| !given.is_zero());
        given
            .copied()
            .unwrap_or(Duration::from_millis(DATABASE_HOST_MS_MAX))
            .min(Duration::from_millis(DATABASE_CONNECT_MS_MAX))
    }

    pub(super) async fn connect(&self) -> Result<EstablishedConnection, ConnectError> {
        let (mut read_only, mut failure) = (None, None);
        for host in self.order() {
            self.preference.lock().next = host + 1;
            match self.connect_host(host).await {
                Ok(connection) if !connection.is_read_only => return Ok(connection),
                Ok(connection) => read_only = read_only.or(Some(connection)),
                Err(error) => failure = Some(error),
            }
        }
        read_only
            .ok_or_else(|| failure.unwrap_or_else(|| ConnectError::Host("no host is named".into())))
    }

    /// The hosts, in the order in which they are tried.
    fn order(&self) -> Vec<usize> {
        let (hosts, preference) = (self.hosts().max(1), *self.preference.lock());
        let is_random = self.config.get_load_balance_hosts() == LoadBalanceHosts::Random;
        let last_successful =
            preference.last_successful.map(|(host, _)| host).filter(|_| !is_random);
        let start =
            if is_random { getrandom::u32().unwrap_or_default() as usize } else { preference.next };
        let others = (0..hosts)
            .map(|offset| start.wrapping_add(offset) % hosts)
            .filter(|host| Some(*host) != last_successful);
        last_successful.into_iter().chain(others).collect()
    }

    async fn connect_host(&self, host: usize) -> Result<EstablishedConnection, ConnectError> {
        let last_successful = self
            .preference
            .lock()
            .last_successful
            .filter(|(last_successful, _)| *last_successful == host);
        let mut failure = None;
        for address in
            self.addresses(host, last_successful.and_then(|(_, address)| address)).await?
        {
            let attempt = timeout(self.host_max(), self.connect_to(host, address)).await;
            match attempt.unwrap_or_else(|_| {
                Err(ConnectError::Host(format!("{} does not answer in time", self.name(host))))
            }) {
                Ok(connection) => {
                    self.preference.lock().last_successful = Some((host, address));
                    return Ok(connection);
                }
                // What a server said tells more than an address that nobody listens at.
                Err(error) => {
                    failure = failure.filter(ConnectError::is_from_server).or(Some(error))
                }
            }
        }
        let mut preference = self.preference.lock();
        if preference.last_successful.is_some_and(|(last_successful, _)| last_successful == host) {
            preference.last_successful = None;
        }
        Err(failure
            .unwrap_or_else(|| ConnectError::Host(format!("{} has no address", self.name(host)))))
    }

    /// The addresses of a host, this one first; `None` for a socket of this machine.
    async fn addresses(
        &self,
        host: usize,
        preferred: Option<IpAddr>,
    ) -> Result<Vec<Option<IpAddr>>, ConnectError> {
        if let Some(address) = self.config.get_hostaddrs().get(host) {
            return Ok(vec![Some(*address)]);
        }
        let Some(Host::Tcp(name)) = self.config.get_hosts().get(host) else {
            return Ok(vec![None]);
        };
        let unknown = |reason: &dyn std::fmt::Display| {
            ConnectError::Host(format!("the address of {name} can't be found: {reason}"))
        };
        let found = timeout(self.host_max(), lookup_host((name.as_str(), 0)))
            .await
            .map_err(|_| unknown(&"no answer in time"))?;
        let mut addresses: Vec<_> = found
            .map_err(|error: io::Error| unknown(&error))?
            .map(|found: SocketAddr| Some(found.ip()))
            .collect();
        addresses.dedup();
        addresses.sort_by_key(|address| preferred.is_none() || *address != preferred);
        Ok(addresses)
    }

    /// Connects to one address, with TLS as the mode asks, and finds out what the server takes.
    async fn connect_to(
        &self,
        host: usize,
        address: Option<IpAddr>,
    ) -> Result<EstablishedConnection, ConnectError> {
        let (initial, fallback) = self.mode.attempts();
        let connected = self.one(host, address, initial).connect(self.tls.clone()).await;
        let (client, mut driver) = match (connected, fallback) {
            (Err(error), Some(fallback)) if should_try_tls_fallback(&error) => {
                let connected = self.one(host, address, fallback).connect(self.tls.clone()).await?;
                if fallback == Asked::Disable {
                    warn_unencrypted(&error);
                }
                connected
            }
            (connected, _) => connected?,
        };
        let query = client.simple_query(QUERY_SERVER_ROLE);
        let messages = tokio::select! {
            biased;
            messages = query => messages?,
            result = &mut driver => {
                result?;
                return Err(ConnectError::Host(format!("{} closed the connection", self.name(host))));
            }
        };
        let row = messages.iter().find_map(|message| {
            if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None }
        });
        let is = |column, value| row.is_some_and(|row| row.get(column) == Some(value));
        if is(0, "t") {
            return Err(ConnectError::Host(format!(
                "{} is a standby, which takes no writes",
                self.name(host)
            )));
        }
        Ok(EstablishedConnection { client, driver, is_read_only: is(1, "on") })
    }

    /// The settings for one address alone.
    fn one(&self, host: usize, address: Option<IpAddr>, mode: Asked) -> Config {
        let (all, mut one) = (&self.config, Config::new());
        match all.get_hosts().get(host) {
            Some(Host::Tcp(name)) => one.host(name),
            Some(Host::Unix(socket_dir)) => one.host_path(socket_dir),
            None => &mut one,
        };
        if let Some(address) = address {
            one.hostaddr(address);
        }
        macro_rules! copy {
            ($($get:ident: $set:ident),+ $(,)?) => { $(if let Some(value) = all.$get() { one.$set(value); })+ };
        }
        copy!(
            get_user: user, get_password: password, get_dbname: dbname, get_options: options, get_application_name: application_name,
            get_keepalives_interval: keepalives_interval, get_keepalives_retries: keepalives_retries,
        );
        if let Some(limit) = all.get_tcp_user_timeout() {
            one.tcp_user_timeout(*limit);
        }
        one.port(self.port(host));
        one.keepalives(all.get_keepalives()).keepalives_idle(all.get_keepalives_idle());
        one.connect_timeout(self.host_max()).channel_binding(all.get_channel_binding());
        one.ssl_mode(mode)
            .ssl_negotiation(all.get_ssl_negotiation())
            .target_session_attrs(TargetSessionAttrs::Any);
        one
    }

    /// A host as messages name it.
    fn name(&self, host: usize) -> String {
        match (self.config.get_hosts().get(host), self.config.get_hostaddrs().get(host)) {
            (Some(Host::Tcp(name)), _) => name.clone(),
            (Some(Host::Unix(socket_dir)), _) => socket_dir.display().to_string(),
            (None, Some(address)) => address.to_string(),
            (None, None) => "the host".into(),
        }
    }
}

/// Whether a server may take the other kind of connection: TLS can't be had, or none of its rules is for this kind.
fn should_try_tls_fallback(error: &Error) -> bool {
    describe_tls_failure(error).is_some()
        || error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

fn warn_unencrypted(error: &Error) {
    static REPORTED: std::sync::Once = std::sync::Once::new();
    REPORTED.call_once(|| {
        let reason = super::error::describe_error(error);
        tracing::warn!(reason, "connections to the database are not encrypted, though it has TLS; sslmode=require forbids that");
    });
}
