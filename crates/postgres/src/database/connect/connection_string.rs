//! Preprocesses a connection string in URL or `name=value` syntax. It extracts the libpq parameters
//! that `tokio_postgres` handles differently or not at all: the TLS settings, a separate `port`,
//! and parameters that have no effect here.

use percent_encoding::percent_decode_str;

const SSLMODE: &str = "sslmode";
const SSLROOTCERT: &str = "sslrootcert";
/// libpq parameters that are ignored, because Kerberos is not supported, the encoding is always
/// UTF-8, and the store always looks for a primary.
#[rustfmt::skip]
const IGNORED: &[&str] = &[
    "client_encoding", "gssdelegation", "gssencmode", "gsslib", "krbsrvname", "sslcompression", "sslsni", "target_session_attrs",
];

/// A connection string, split into the TLS settings, the ports and the remainder.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionString {
    /// The connection string without the extracted parameters, for `tokio_postgres` to parse.
    pub(crate) driver_text: String,
    pub(crate) sslmode: Option<String>,
    pub(crate) sslrootcert: Option<String>,
    /// Comma-separated ports, which override the ports given with the hosts.
    pub(crate) ports: Option<String>,
}

/// What becomes of one parameter.
enum Handling<'a> {
    Consumed,
    /// `tokio_postgres` receives the parameter under this name.
    PassAs(&'a str),
}

impl ConnectionString {
    /// Splits a connection string. Malformed input is passed through, so that `tokio_postgres`
    /// reports the error.
    pub(crate) fn parse(text: &str) -> Self {
        let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme));
        if is_url { Self::parse_url(text) } else { Self::parse_key_values(text) }
    }

    fn parse_url(text: &str) -> Self {
        // Start searching after the password, which may contain a question mark.
        let host_start = text.find('@').unwrap_or_default();
        let (_, from_host) = text.split_at(host_start);
        let Some(query_offset) = from_host.find('?') else {
            return Self { driver_text: text.to_owned(), ..Self::default() };
        };

        let (before_query, query) = text.split_at(host_start + query_offset);
        let mut address = Self { driver_text: before_query.to_owned(), ..Self::default() };
        let mut separator = '?';
        for pair in query.trim_start_matches('?').split('&') {
            if let Some((name, value)) = pair.split_once('=') {
                let decoded = percent_decode_str(value).decode_utf8_lossy();
                let Handling::PassAs(passed_name) = address.extract_parameter(name, &decoded)
                else {
                    continue;
                };
                address.driver_text.push_str(&format!("{separator}{passed_name}={value}"));
            } else {
                address.driver_text.push(separator);
                address.driver_text.push_str(pair);
            }
            separator = '&';
        }

        address
    }

    fn parse_key_values(text: &str) -> Self {
        let mut address = Self::default();
        let mut remaining = text;

        while let Some((name, after_equals)) = remaining.split_once('=') {
            let from_value = after_equals.trim_start();
            let (raw, value) = parse_value(from_value);
            remaining = from_value.split_at(raw.len()).1;

            if let Handling::PassAs(passed_name) = address.extract_parameter(name.trim(), &value) {
                address.driver_text.push_str(&format!("{passed_name}={raw} "));
            }
        }

        address.driver_text.push_str(remaining);
        address
    }

    /// Stores or ignores a parameter that `tokio_postgres` must not receive.
    fn extract_parameter<'a>(&mut self, name: &'a str, value: &str) -> Handling<'a> {
        match name {
            SSLMODE => self.sslmode = Some(value.to_owned()),
            // This is the JDBC syntax, which libpq also accepts in URLs.
            "ssl" if value == "true" => {
                self.sslmode.get_or_insert("require".into());
            }
            SSLROOTCERT => self.sslrootcert = Some(value.to_owned()),
            "port" => self.ports = Some(value.to_owned()),
            // `tokio_postgres` has a different name for this libpq parameter.
            "keepalives_count" => return Handling::PassAs("keepalives_retries"),
            ignored if IGNORED.contains(&ignored) => {}
            other => return Handling::PassAs(other),
        }
        Handling::Consumed
    }
}

/// Parses the value at the start of `text`, and returns both its source text and its unescaped
/// form.
fn parse_value(text: &str) -> (&str, String) {
    let is_quoted = text.starts_with('\'');
    let mut value = String::new();

    let mut characters = text.char_indices();
    if is_quoted {
        // The opening quote is not part of the value.
        characters.next();
    }

    while let Some((offset, character)) = characters.next() {
        match character {
            '\\' => {
                if let Some((_, escaped)) = characters.next() {
                    value.push(escaped);
                }
            }
            '\'' if is_quoted => {
                let after_quote = offset + 1;
                return (text.split_at(after_quote).0, value);
            }
            space if !is_quoted && space.is_whitespace() => {
                return (text.split_at(offset).0, value);
            }
            other => value.push(other),
        }
    }
    (text, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_parameters_are_extracted_from_both_syntaxes() {
        for (text, rest, sslmode, sslrootcert) in [
            ("postgres://u:p@h/d", "postgres://u:p@h/d", None, None),
            ("postgres://u:a?b@h/d?sslmode=require", "postgres://u:a?b@h/d", Some("require"), None),
            (
                "postgresql://h/d?a=1&sslmode=verify-full&b=2&sslrootcert=%2Fa%20b",
                "postgresql://h/d?a=1&b=2",
                Some("verify-full"),
                Some("/a b"),
            ),
            ("host=h sslmode=disable dbname=d", "host=h dbname=d", Some("disable"), None),
            (
                "postgres://h/d?ssl=true&target_session_attrs=primary&gssencmode=disable",
                "postgres://h/d",
                Some("require"),
                None,
            ),
            (
                "postgres://h/d?keepalives_count=3&client_encoding=utf8&x",
                "postgres://h/d?keepalives_retries=3&x",
                None,
                None,
            ),
            (
                r"sslrootcert = '/a \'b' password='x sslmode=no' user=u",
                "password='x sslmode=no' user=u",
                None,
                Some("/a 'b"),
            ),
        ] {
            let address = ConnectionString::parse(text);
            assert_eq!(address.driver_text.trim(), rest, "for {text}");
            assert_eq!(
                (address.sslmode.as_deref(), address.sslrootcert.as_deref()),
                (sslmode, sslrootcert),
                "for {text}"
            );
        }
    }

    #[test]
    fn port_parameter_is_extracted() {
        for text in ["postgres://h/d?port=5433", "host=h port=5433 dbname=d"] {
            let address = ConnectionString::parse(text);
            assert_eq!(address.ports.as_deref(), Some("5433"), "for {text}");
            assert!(!address.driver_text.contains("5433"), "{}", address.driver_text);
        }
    }

    #[test]
    fn malformed_input_is_passed_through() {
        for text in ["", "nonsense", "host", "host='open"] {
            assert_eq!(ConnectionString::parse(text).driver_text.trim(), text);
        }
    }
}
