//! Splits a connection string in URL or `name=value` syntax into its parameters, by the rules of
//! libpq. `tokio_postgres` has other rules, with which some strings lead to another server.
//!
//! No error quotes the string, because any part of a malformed one may belong to the password.

use percent_encoding::percent_decode_str;

use super::parameters::{ConnectionParameters, is_keyword};

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];
const AMBIGUOUS_AT: &str = "it is unclear where its host begins; in the user, password and \
    database, write @ as %40, / as %2F and ? as %3F";

/// Returns the parameters, or a description of the mistake.
pub(crate) fn parse(text: &str) -> Result<ConnectionParameters, String> {
    match SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(rest) => parse_url(rest),
        None => parse_pairs(text),
    }
}

/// Parses `user:password@host:port,host:port/database?name=value`, in which every part is optional.
fn parse_url(text: &str) -> Result<ConnectionParameters, String> {
    let (login, rest) = match text.split_once('@') {
        Some((login, rest)) if !login.contains('/') => (login, rest),
        _ => ("", text),
    };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));

    // In both cases, libpq would take a part of a password for the host or the database.
    let login_has_query = login
        .split(['?', '&'])
        .skip(1)
        .any(|pair| pair.split_once('=').is_some_and(|(name, _)| is_keyword(name)));
    if login_has_query || location.contains('@') {
        return Err(AMBIGUOUS_AT.into());
    }

    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (servers, database) = location.split_once('/').unwrap_or((location, ""));
    let (hosts, ports) = split_servers(servers)?;

    let mut parameters = ConnectionParameters::default();
    for (name, value) in [
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", database),
    ] {
        if !value.is_empty() {
            parameters.set(name, decode(value)?)?;
        }
    }

    parse_query(query, &mut parameters)?;
    Ok(parameters)
}

/// Turns `a:1,b:2` into the lists `a,b` and `1,2`.
fn split_servers(servers: &str) -> Result<(String, String), String> {
    let mut hosts = Vec::new();
    let mut ports = Vec::new();

    for server in servers.split(',') {
        let (host, port) = match server.strip_prefix('[') {
            Some(rest) => split_ipv6(rest).ok_or("write an IPv6 address as [::1] or [::1]:5432")?,
            None => server.split_once(':').unwrap_or((server, "")),
        };
        hosts.push(host);
        ports.push(port);
    }

    Ok((hosts.join(","), ports.join(",")))
}

/// Splits the text after an opening bracket into the address and the port.
fn split_ipv6(text: &str) -> Option<(&str, &str)> {
    let (address, rest) = text.split_once(']')?;
    let port = if rest.is_empty() { rest } else { rest.strip_prefix(':')? };
    (!address.is_empty()).then_some((address, port))
}

fn parse_query(query: &str, parameters: &mut ConnectionParameters) -> Result<(), String> {
    for pair in query.split_terminator('&') {
        let Some((name, value)) = pair.split_once('=').filter(|(_, value)| !value.contains('='))
        else {
            return Err("each parameter needs exactly one =; in a value, write = as %3D and & as \
                %26"
            .into());
        };

        let name = decode(name)?;
        let value = decode(value)?;
        if name == b"ssl" && value == b"true" {
            // This is the syntax of JDBC, which libpq accepts in URLs.
            parameters.require_tls();
        } else {
            parameters.set(&String::from_utf8_lossy(&name), value)?;
        }
    }
    Ok(())
}

fn decode(text: &str) -> Result<Vec<u8>, String> {
    let is_valid = text.split('%').skip(1).all(|escaped| {
        let digits = escaped.get(..2).unwrap_or("00");
        digits != "00" && digits.bytes().all(|digit| digit.is_ascii_hexdigit())
    });
    if !is_valid {
        return Err("it has an invalid percent-encoding; write % as %25".into());
    }
    Ok(percent_decode_str(text).collect())
}

/// Parses `name=value` pairs that are separated by spaces.
fn parse_pairs(text: &str) -> Result<ConnectionParameters, String> {
    let mut parameters = ConnectionParameters::default();
    let mut remaining = text.trim_ascii_start();

    while !remaining.is_empty() {
        let pair = remaining.split_once('=').filter(|(name, _)| !name.contains("://"));
        let Some((name, after_equals)) = pair else {
            return Err("it must start with postgres://, or consist of name=value pairs with \
                single quotes around any value that has spaces"
                .into());
        };

        let (value, rest) = parse_value(after_equals.trim_ascii_start())?;
        parameters.set(name.trim_ascii_end(), value.into_bytes())?;
        remaining = rest.trim_ascii_start();
    }

    Ok(parameters)
}

/// Returns the unescaped value at the start of `text`, and the text after it.
fn parse_value(text: &str) -> Result<(String, &str), String> {
    let quoted = text.strip_prefix('\'');
    let is_quoted = quoted.is_some();
    let mut characters = quoted.unwrap_or(text).chars();
    let mut value = String::new();

    loop {
        match characters.next() {
            Some('\\') => value.extend(characters.next()),
            Some('\'') if is_quoted => break,
            Some(space) if !is_quoted && space.is_ascii_whitespace() => break,
            Some(other) => value.push(other),
            None if is_quoted => return Err("a value lacks its closing quote".into()),
            None => break,
        }
    }

    Ok((value, characters.as_str()))
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::Host;

    use super::*;

    #[test]
    fn ipv6_addresses_keep_their_ports() {
        let target = parse("postgres://[::1]:1,[::2]/d").unwrap().into_target().unwrap();
        assert_eq!(target.config.get_hosts(), ["::1", "::2"].map(|name| Host::Tcp(name.into())));
        assert_eq!([target.port(0), target.port(1)], [1, 5432]);

        for text in ["postgres://[::1", "postgres://[]", "postgres://[::1]1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn password_may_be_any_bytes() {
        let target = parse("postgres://u:%ff:%2f@h").unwrap().into_target().unwrap();
        assert_eq!(target.config.get_password(), Some(&b"\xff:/"[..]));
    }
}
