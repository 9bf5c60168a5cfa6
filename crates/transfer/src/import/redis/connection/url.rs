//! Checks a Redis URL for the cases that the `redis` library would misread.

use anyhow::{bail, ensure};

/// Rejects a user name or password with an unescaped character that ends the URL's authority,
/// because the URL would then refer to a different host.
pub(super) fn check_credentials(url: &str) -> anyhow::Result<()> {
    let Some((_, rest)) = split_tcp_scheme(url) else { return Ok(()) };

    let login = rest.rsplit_once('@').map_or("", |(login, _)| login);
    let Some(character) = login.chars().find(|character| matches!(character, '/' | '?' | '#'))
    else {
        return Ok(());
    };

    bail!(
        "the URL contains {character} before the @; percent-encode special characters in the \
         password as %23 (#), %2F (/), %3F (?), %40 (@) and %25 (%)"
    )
}

/// Rejects the parameters that the library would ignore, such as `ssl` or `database`. A timeout changes
/// neither the keys nor the security of the connection.
pub(super) fn check_parameters(url: &str) -> anyhow::Result<()> {
    let url = url.split('#').next().unwrap_or_default();
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let is_socket = split_tcp_scheme(address).is_none();

    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let name = parameter.split('=').next().unwrap_or_default();
        let is_login = is_socket && matches!(name, "user" | "pass");
        ensure!(
            is_login || matches!(name, "db" | "protocol") || name.ends_with("timeout"),
            "the Redis URL has the unknown parameter {name:?}; remove it. To select a database, end \
             the URL with its number, and to use TLS, start it with rediss://"
        );
    }
    Ok(())
}

/// Copies the `db` parameter, which redis-py accepts, into the path. The library reads that
/// parameter only for a Unix socket.
pub(super) fn with_database_in_path(url: &str) -> anyhow::Result<String> {
    let (address, query_and_fragment) = url.split_once('?').unwrap_or((url, ""));
    let query = query_and_fragment.split('#').next().unwrap_or_default();
    let mut numbers = query.split('&').filter_map(|parameter| parameter.strip_prefix("db="));
    let Some(number) = numbers.next() else { return Ok(url.to_owned()) };

    let Some((scheme, host_and_path)) = split_tcp_scheme(address) else {
        return Ok(url.to_owned());
    };

    // If the URL also has a path or further `db` parameters, they must name the same database.
    let host_and_path = host_and_path.trim_end_matches('/');
    let (host, path) = host_and_path.split_once('/').unwrap_or((host_and_path, number));
    let is_unambiguous = path == number && numbers.all(|other| other == number);
    ensure!(
        number.parse::<u32>().is_ok() && is_unambiguous,
        "a Redis URL with db= must name one database by its number, as in redis://host:6379?db=1"
    );

    Ok(format!("{scheme}://{host}/{number}?{query_and_fragment}"))
}

/// Returns whether the URL contains a database number. The library treats a missing one as 0.
pub(super) fn names_database(url: &str) -> bool {
    let url = url.split('#').next().unwrap_or_default();
    let (address, query) = url.split_once('?').unwrap_or((url, ""));

    match split_tcp_scheme(address) {
        Some((_, host_and_path)) => host_and_path.trim_end_matches('/').contains('/'),
        None => query.split('&').any(|parameter| parameter.starts_with("db=")),
    }
}

/// Splits a URL at `://`. Returns `None` if it has no scheme or names a Unix socket.
fn split_tcp_scheme(url: &str) -> Option<(&str, &str)> {
    url.split_once("://").filter(|(scheme, _)| !scheme.contains("unix"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_without_a_number_names_no_database() {
        for url in ["redis://host", "redis://u:p@host:1/", "redis+unix:///run/0?pass=db="] {
            assert!(!names_database(url), "{url}");
        }
        for url in ["redis://host/0", "rediss://host:1/2/#insecure", "unix:///run/r.sock?db=0"] {
            assert!(names_database(url), "{url}");
        }
    }

    #[test]
    fn special_characters_in_a_password_must_be_percent_encoded() {
        for url in ["redis://:a#b/c@127.0.0.1:1", "rediss://ann:a?b@host", "redis://ann/x@host/0"] {
            let message = check_credentials(url).expect_err(url).to_string();
            assert!(
                message.contains("as %23 (#), %2F (/)") && !message.contains("ann"),
                "unexpected message for {url}: {message}"
            );
        }
        for url in [
            "redis://:a%23b@host/0",
            "redis://host/0",
            "redis://:a@b@host",
            "redis+unix:///run/redis.sock?pass=a@b",
            "host",
        ] {
            check_credentials(url).expect(url);
        }
    }
}
