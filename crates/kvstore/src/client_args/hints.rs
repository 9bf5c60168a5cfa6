//! Converts the errors of the client library to command-line errors that suggest a fix.

use kvstore_client::{ClientError, WriteOutcome};

use crate::error::RequestError;

/// Converts a client error to a CLI error that includes a hint.
pub(crate) fn explain(error: ClientError) -> anyhow::Error {
    RequestError::from_client_error(&error, message_with_hint(&error))
}

/// Like [`explain`], but also warns the user if the outcome of the write is unknown.
pub(crate) fn explain_write(error: ClientError) -> anyhow::Error {
    let outcome = error.outcome();
    let explained = explain(error);
    match outcome {
        WriteOutcome::NotApplied => explained,
        WriteOutcome::Unknown => {
            let text = format!(
                "{explained:#}; the write may have taken effect, so read the data before you \
                 retry"
            );
            RequestError::with_message(&explained, text)
        }
    }
}

pub(crate) fn message_with_hint(error: &ClientError) -> String {
    let message = error.to_string();
    let Some(advice) = hint(error) else { return message };
    // Put the hint on the same line, unless the message is a multi-line list of validation errors.
    let separator = if message.contains('\n') { "\n" } else { "; " };
    format!("{}{separator}{advice}", message.trim_end_matches('.'))
}

/// Returns a hint on how to fix the error, unless the error message already contains one.
fn hint(error: &ClientError) -> Option<&'static str> {
    match error {
        // These messages already contain a hint.
        ClientError::Address(_) | ClientError::Untrusted { .. } => None,
        ClientError::Connect { .. } => Some(
            "start a server with `kvstore serve`, or specify a different one with --url or \
             KVSTORE_URL",
        ),
        ClientError::Interrupted { .. } => {
            Some("check the server with `kvstore health`, or increase --timeout")
        }
        ClientError::ConditionFailed { .. } => {
            Some("read the key again, then decide whether to retry")
        }
        ClientError::BadAnswer(_) => {
            Some("check that --url or KVSTORE_URL points to a kvstore server")
        }
        ClientError::Refused { problem } => hint_for_refusal(&problem.kind, problem.status),
        ClientError::Failed { problem, .. } => Some(hint_for_status(problem.status)),
    }
}

/// Returns the hint for a request that was rejected with this problem type and HTTP status.
fn hint_for_refusal(problem_type: &str, status: u16) -> Option<&'static str> {
    // The general hint for status 409 is to wait, which does not resolve a conflict such as a
    // token name that is already in use, or a key of another type.
    if problem_type.ends_with("-do-not-fit") || problem_type.ends_with("wrong-type") {
        return None;
    }

    if problem_type.ends_with("forbidden") {
        return Some(
            "use a token with the required permission, which you can create with `kvstore token`",
        );
    }
    if problem_type.ends_with("token-not-found") {
        return Some("run `kvstore token list` to see the existing tokens");
    }

    // Without a problem type, the rejection came from a proxy and not from kvstore.
    let is_from_proxy = problem_type.is_empty();
    if is_from_proxy && status == 413 {
        return Some(
            "raise the proxy's request size limit (client_max_body_size in nginx), or send less \
             data per request",
        );
    }

    Some(hint_for_status(status))
}

const fn hint_for_status(status: u16) -> &'static str {
    match status {
        401 | 403 => "set KVSTORE_TOKEN to a valid token for this server",
        404 | 405 => "set --url or KVSTORE_URL to the address of a kvstore server, without a path",
        409 => "wait for the conflicting operation to finish, then try again",
        413 => {
            "send less data per request, or raise that limit on the server with --max-value-bytes, \
             --max-body-bytes or --memory-mb"
        }
        421 => {
            "use a host name that the server allows, or add this name to KVSTORE_ALLOWED_HOSTS on \
             the server"
        }
        422 => "use a different --idempotency-key for each distinct write",
        408 | 429 | 503 => "try again in a moment",
        501 => {
            "enable the feature if the message explains how, or use a server with a different \
             storage backend"
        }
        507 => "free up disk space on the server, or delete keys",
        500.. => "look for the request in the server's log",
        _ => "fix the reported problem and try again",
    }
}

#[cfg(test)]
mod tests {
    use kvstore_client::{Client, Problem, ValidationError};

    use super::*;

    fn problem(status: u16) -> Box<Problem> {
        Box::new(Problem {
            kind: "urn:kvstore:problem:x".into(),
            status,
            detail: "The server says so.".into(),
            ..Problem::default()
        })
    }

    fn rejected(status: u16) -> ClientError {
        ClientError::Refused { problem: problem(status) }
    }

    fn failed(status: u16) -> ClientError {
        ClientError::Failed {
            problem: problem(status),
            outcome: WriteOutcome::Unknown,
            retry_after: None,
        }
    }

    /// The exhaustive match is a reminder to add every new variant to the test below.
    const fn variant_index(error: &ClientError) -> usize {
        match error {
            ClientError::Address(_) => 0,
            ClientError::Connect { .. } => 1,
            ClientError::Interrupted { .. } => 2,
            ClientError::ConditionFailed { .. } => 3,
            ClientError::Refused { .. } => 4,
            ClientError::Failed { .. } => 5,
            ClientError::BadAnswer(_) => 6,
            ClientError::Untrusted { .. } => 7,
        }
    }

    #[test]
    fn every_error_includes_a_hint() {
        let (url, reason) = ("http://h".to_owned(), "it took too long".to_owned());
        let address =
            |url, token| Client::new(url, token).expect_err("the URL or token is invalid");
        let cases = [
            (address("h:1", None), "write it as http://h:1"),
            (address("ftp://h", None), "only http:// and https:// are supported"),
            (address("http://h?x", None), "write it as http://host:port"),
            (address("http://h", Some("\n")), "use only visible ASCII"),
            (ClientError::Connect { url: url.clone(), reason: reason.clone() }, "`kvstore serve`"),
            (
                ClientError::Untrusted { url: url.clone(), reason: "give --ca-file".into() },
                "--ca-file",
            ),
            (ClientError::Interrupted { url, reason }, "--timeout"),
            (
                ClientError::ConditionFailed { problem: problem(412), current: None },
                "read the key again",
            ),
            (ClientError::BadAnswer("it is HTML".into()), "--url"),
            (rejected(400), "fix the reported problem"),
            (rejected(401), "KVSTORE_TOKEN"),
            (rejected(403), "KVSTORE_TOKEN"),
            (rejected(404), "--url"),
            (rejected(405), "--url"),
            (rejected(408), "try again"),
            (rejected(409), "try again"),
            (rejected(413), "--max-value-bytes"),
            (
                ClientError::Refused {
                    problem: Problem { status: 413, ..Problem::default() }.into(),
                },
                "client_max_body_size",
            ),
            (rejected(414), "fix the reported problem"),
            (rejected(415), "fix the reported problem"),
            (rejected(421), "KVSTORE_ALLOWED_HOSTS"),
            (rejected(422), "--idempotency-key"),
            (rejected(431), "fix the reported problem"),
            (failed(500), "server's log"),
            (failed(501), "a different storage backend"),
            (failed(503), "try again"),
            (failed(504), "server's log"),
            (failed(507), "free up disk space"),
        ];
        let mut covered = [false; 8];
        for (error, expected) in cases {
            covered[variant_index(&error)] = true;
            let message = format!("{:#}", explain(error.clone()));
            assert!(
                message.contains(expected) && !message.contains(".;"),
                "unexpected message for {error:?}: {message}"
            );
        }
        assert_eq!(covered, [true; 8], "every variant needs a test case");
    }

    #[test]
    fn hint_follows_validation_errors_on_a_separate_line() {
        let fault = ValidationError { pointer: Some("/items/0".into()), detail: "no".into() };
        let problem = Problem { errors: vec![fault], ..*problem(400) };
        let message = explain(ClientError::Refused { problem: problem.into() }).to_string();
        assert!(
            message.ends_with("\n  /items/0: no\nfix the reported problem and try again"),
            "{message}"
        );
    }
}
