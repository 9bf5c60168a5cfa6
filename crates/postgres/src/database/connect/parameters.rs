//! Defines `ConnectionParameters`, which gives each of libpq's parameters its meaning or refuses
//! it, and adds the protections that libpq's environment variables ask for.
//!
//! No error quotes a value or an unknown name, because either may be a part of a password.

use std::{collections::BTreeMap, path::Path};

use tokio_postgres::Config;

use super::{target::ConnectTarget, tls::SslMode};

/// How kvstore treats a parameter of libpq.
#[derive(Clone, Copy)]
enum Support {
    /// `tokio_postgres` gives it the same meaning.
    Driver,
    /// `ConnectionParameters::into_target` applies it.
    Own,
    /// It changes nothing, because Kerberos and compression are never used, and text is UTF-8.
    NoEffect,
    /// It is accepted only if it is empty or has one of these values, which kvstore satisfies.
    Only(&'static [&'static str]),
}

/// The parameters of libpq 18, apart from those for OAuth and for SCRAM keys.
const KEYWORDS: &[(&str, Support)] = &[
    ("application_name", Support::Driver),
    ("channel_binding", Support::Driver),
    ("client_encoding", Support::NoEffect),
    ("connect_timeout", Support::Driver),
    ("dbname", Support::Driver),
    ("fallback_application_name", Support::Only(&[])),
    ("gssdelegation", Support::NoEffect),
    ("gssencmode", Support::Only(&["disable", "prefer"])),
    ("gsslib", Support::NoEffect),
    ("host", Support::Driver),
    ("hostaddr", Support::Driver),
    ("keepalives", Support::Driver),
    ("keepalives_count", Support::Driver),
    ("keepalives_idle", Support::Driver),
    ("keepalives_interval", Support::Driver),
    ("krbsrvname", Support::NoEffect),
    ("load_balance_hosts", Support::Driver),
    ("max_protocol_version", Support::Only(&["3.0"])),
    ("min_protocol_version", Support::Only(&["3.0"])),
    ("options", Support::Driver),
    ("passfile", Support::Only(&[])),
    ("password", Support::Own),
    ("port", Support::Driver),
    ("replication", Support::Only(&[])),
    ("require_auth", Support::Only(&[])),
    ("requirepeer", Support::Only(&[])),
    ("service", Support::Only(&[])),
    ("ssl_max_protocol_version", Support::Only(&["TLSv1.3"])),
    ("ssl_min_protocol_version", Support::Only(&["TLSv1", "TLSv1.1", "TLSv1.2"])),
    ("sslcert", Support::Only(&[])),
    ("sslcertmode", Support::Only(&["disable", "allow"])),
    ("sslcompression", Support::NoEffect),
    ("sslcrl", Support::Only(&[])),
    ("sslcrldir", Support::Only(&[])),
    ("sslkey", Support::Only(&[])),
    ("sslkeylogfile", Support::Only(&[])),
    ("sslmode", Support::Own),
    ("sslnegotiation", Support::Driver),
    ("sslpassword", Support::Only(&[])),
    ("sslrootcert", Support::Own),
    ("sslsni", Support::Only(&["1"])),
    ("target_session_attrs", Support::Only(&["any", "primary", "read-write"])),
    ("tcp_user_timeout", Support::Driver),
    ("user", Support::Driver),
];

/// The variables that can add protection, with their parameters. `PGSSLMODE` has its own rules. All
/// others are ignored, so that a variable that is meant for `psql` cannot select another database.
const PROTECTING_VARIABLES: [(&str, &str); 10] = [
    ("PGCHANNELBINDING", "channel_binding"),
    ("PGGSSENCMODE", "gssencmode"),
    ("PGMINPROTOCOLVERSION", "min_protocol_version"),
    ("PGREQUIREAUTH", "require_auth"),
    ("PGREQUIREPEER", "requirepeer"),
    ("PGSSLCERTMODE", "sslcertmode"),
    ("PGSSLCRL", "sslcrl"),
    ("PGSSLCRLDIR", "sslcrldir"),
    ("PGSSLMINPROTOCOLVERSION", "ssl_min_protocol_version"),
    ("PGSSLROOTCERT", "sslrootcert"),
];

/// The parameters whose values appear in the errors of a connection attempt.
const SHOWN_IN_ERRORS: [&str; 4] = ["host", "user", "dbname", "sslrootcert"];
/// The parameters for which libpq refuses an empty value, instead of using the default.
const NEVER_EMPTY: [&str; 3] = ["channel_binding", "load_balance_hosts", "sslnegotiation"];

#[derive(Default)]
pub(crate) struct ConnectionParameters {
    values: BTreeMap<&'static str, String>,
    /// Unlike the other values, a password need not be UTF-8.
    password: Vec<u8>,
}

impl ConnectionParameters {
    /// Sets a parameter. As in libpq, the last value wins.
    pub(crate) fn set(&mut self, name: &str, value: Vec<u8>) -> Result<(), String> {
        let Some((name, _)) = find_keyword(name) else {
            return Err("it has an unknown parameter; check the spelling, and escape any special \
                characters in the password"
                .into());
        };
        if name == "password" {
            self.password = value;
            return Ok(());
        }

        let value = String::from_utf8(value).map_err(|_| format!("{name} is not UTF-8"))?;
        if SHOWN_IN_ERRORS.contains(&name) && (value.contains("password=") || value.contains("://"))
        {
            return Err(format!("{name} contains a password or a URL; check the separators"));
        }

        // libpq would use only the last one, whereas other drivers try the first one first.
        let is_contradicted = self.values.get(name).is_some_and(|earlier| *earlier != value);
        if matches!(name, "host" | "hostaddr") && is_contradicted {
            return Err(format!(
                "it specifies {name} twice with different values; remove one, or list several \
                 hosts with commas"
            ));
        }

        self.values.insert(name, value);
        Ok(())
    }

    /// Sets `sslmode=require`, unless a stricter mode is set.
    pub(super) fn require_tls(&mut self) {
        if !matches!(self.get("sslmode"), Some("verify-ca" | "verify-full")) {
            self.values.insert("sslmode", "require".into());
        }
    }

    /// Applies the variables to the parameters that are not set. A variable never removes
    /// protection.
    pub(crate) fn add_variables(
        &mut self,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<(), String> {
        let lookup = |name: &str| lookup(name).filter(|value| !value.is_empty());

        // Without a mode, `sslrootcert` already selects the strictest mode.
        if !self.values.contains_key("sslmode") && self.get("sslrootcert").is_none() {
            if let Some(mode) = lookup("PGSSLMODE") {
                let parsed = mode.parse().map_err(|reason| format!("{reason} (PGSSLMODE)"))?;
                let is_weaker = matches!(parsed, SslMode::Disable | SslMode::Allow);
                self.values.insert("sslmode", if is_weaker { "prefer".into() } else { mode });
            } else if lookup("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
                self.require_tls();
            }
        }

        for (variable, name) in PROTECTING_VARIABLES {
            let Some(value) = lookup(variable) else { continue };
            if self.values.contains_key(name) || value == "disable" {
                continue;
            }

            check_supported(name, &value).map_err(|reason| {
                format!("{variable} asks for a protection, but {reason}; unset the variable")
            })?;
            self.values.insert(name, value);
        }

        // In libpq, this file makes even `require` verify the certificate.
        if self.get("sslrootcert").is_none()
            && matches!(self.get("sslmode"), Some("require" | "verify-ca" | "verify-full"))
            && let Some(roots) = lookup("HOME").map(|home| format!("{home}/.postgresql/root.crt"))
            && Path::new(&roots).exists()
        {
            self.values.insert("sslrootcert", roots);
        }
        Ok(())
    }

    /// Validates the parameters, and loads the certificates that they name.
    pub(crate) fn into_target(self) -> Result<ConnectTarget, String> {
        let mut config = self.driver_config()?;
        if !self.password.is_empty() {
            config.password(&self.password);
        }

        // libpq would use a socket directory that depends on how it was built.
        let lacks_host = match self.get("host") {
            Some(hosts) => hosts.split(',').any(|host| host.is_empty() || host.starts_with('@')),
            None => self.get("hostaddr").is_none(),
        };
        if lacks_host {
            return Err("a host is missing; specify a name, an address or a directory".into());
        }

        let ports = config.get_ports().to_vec();
        let mode = self.values.get("sslmode").map(String::as_str);
        ConnectTarget::new(config, ports, mode, self.get("sslrootcert"))
    }

    /// Passes the parameters to `tokio_postgres` in a form that it cannot misread.
    fn driver_config(&self) -> Result<Config, String> {
        let mut pairs = Vec::new();
        for (&name, value) in &self.values {
            check_supported(name, value)?;

            let is_default = value.is_empty() && !NEVER_EMPTY.contains(&name);
            if is_default || !matches!(find_keyword(name), Some((_, Support::Driver))) {
                continue;
            }

            let driver_name = if name == "keepalives_count" { "keepalives_retries" } else { name };
            let escaped = value.replace('\\', r"\\").replace('\'', r"\'");
            let pair = format!("{driver_name}='{escaped}'");
            if pair.parse::<Config>().is_err() {
                return Err(format!("{name} has an invalid value"));
            }
            pairs.push(pair);
        }

        pairs.join(" ").parse().map_err(|error: tokio_postgres::Error| error.to_string())
    }

    /// Returns a value, unless it is empty, which stands for the default.
    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }
}

pub(super) fn is_keyword(name: &str) -> bool {
    find_keyword(name).is_some()
}

fn find_keyword(name: &str) -> Option<(&'static str, Support)> {
    KEYWORDS.iter().copied().find(|(keyword, _)| *keyword == name)
}

fn check_supported(name: &str, value: &str) -> Result<(), String> {
    let Some((_, Support::Only(values))) = find_keyword(name) else { return Ok(()) };
    if value.is_empty() || values.contains(&value) {
        return Ok(());
    }

    Err(match values {
        [] => format!("kvstore does not support {name}"),
        _ => format!("kvstore supports {name} only as {}", values.join(" or ")),
    })
}
