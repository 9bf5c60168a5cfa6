//! Checks the status of a response, and converts a failure into a [`ClientError`].

use std::time::Duration;

use jiff::fmt::rfc2822::DateTimeParser;

use crate::{
    ClientError, Problem, WriteOutcome,
    limits::CLIENT_RETRY_AFTER_SECONDS_MAX,
    response::{AcceptedStatus, BufferedResponse},
};

/// The problem `type` for a missing key.
const KEY_NOT_FOUND: &str = "urn:kvstore:problem:key-not-found";

impl BufferedResponse {
    /// Returns the response if its status is 2xx or `accepted`, and the matching error otherwise.
    pub(crate) fn check_status(self, accepted: AcceptedStatus) -> Result<Self, ClientError> {
        if (200..300).contains(&self.status) {
            return Ok(self);
        }

        let problem = self.problem();
        if self.is_accepted(accepted, problem.as_ref()) {
            Ok(self)
        } else {
            Err(self.to_error(problem))
        }
    }

    fn is_accepted(&self, accepted: AcceptedStatus, problem: Option<&Problem>) -> bool {
        match accepted {
            AcceptedStatus::Success => false,
            AcceptedStatus::KeyNotFound => {
                self.status == 404 && problem.is_some_and(|problem| problem.kind == KEY_NOT_FOUND)
            }
            AcceptedStatus::Unhealthy => self.is_state_report(problem, "application/json"),
            AcceptedStatus::Unready => self.is_state_report(problem, "text/plain"),
        }
    }

    /// Returns whether this is a 503 that describes the node's state instead of a failed request.
    fn is_state_report(&self, problem: Option<&Problem>, media_type: &str) -> bool {
        self.status == 503 && problem.is_none() && self.has_media_type(media_type)
    }

    fn to_error(&self, problem: Option<Problem>) -> ClientError {
        match self.status {
            429 => self.rate_limited(problem),
            500.. => self.failed(problem),
            _ => match problem {
                Some(problem) => self.rejection(problem),
                None => self.rejection_without_problem(),
            },
        }
    }

    fn rejection(&self, problem: Problem) -> ClientError {
        match self.status {
            412 => {
                ClientError::ConditionFailed { problem: problem.into(), current: self.revision() }
            }
            400..500 => ClientError::Refused { problem: problem.into() },
            _ => self.unexpected_status(),
        }
    }

    fn rejection_without_problem(&self) -> ClientError {
        match self.status {
            // This response comes from a proxy, because a kvstore server would have sent a problem
            // document that states its size limit.
            413 => {
                let detail =
                    "a proxy in front of the server rejected the request body as too large";
                ClientError::Refused { problem: self.substitute_problem(detail).into() }
            }
            // A TLS port explains in plain text that it received a plain HTTP request.
            400 if self.has_media_type("text/plain") => {
                let detail = String::from_utf8_lossy(&self.body);
                ClientError::Refused { problem: self.substitute_problem(detail.trim()).into() }
            }
            _ => self.unexpected_status(),
        }
    }

    fn unexpected_status(&self) -> ClientError {
        ClientError::BadAnswer(format!("status {} without a problem document", self.status))
    }

    fn rate_limited(&self, problem: Option<Problem>) -> ClientError {
        let mut problem = problem.unwrap_or_else(|| {
            self.substitute_problem("a proxy in front of the server is limiting the request rate")
        });
        problem.retry_after = self.retry_after();
        ClientError::Refused { problem: problem.into() }
    }

    fn failed(&self, problem: Option<Problem>) -> ClientError {
        let problem = problem.unwrap_or_else(|| {
            let detail = "the server or a proxy in front of it failed without giving a reason";
            self.substitute_problem(detail)
        });

        let not_applied = problem.outcome.as_deref() == Some("not_applied");
        ClientError::Failed {
            outcome: if not_applied { WriteOutcome::NotApplied } else { WriteOutcome::Unknown },
            retry_after: self.retry_after(),
            problem: problem.into(),
        }
    }

    /// Builds a problem for an error response that has no problem document.
    fn substitute_problem(&self, detail: &str) -> Problem {
        Problem { status: self.status, detail: detail.to_owned(), ..Problem::default() }
    }

    /// Parses `Retry-After`, which is either a number of seconds or a date on the sender's clock
    /// (RFC 9110, 10.2.3).
    fn retry_after(&self) -> Option<Duration> {
        let seconds = match self.header("retry-after")?.trim().parse::<u64>() {
            Ok(seconds) => seconds,
            Err(_) => self.seconds_until_retry_date()?,
        };
        Some(Duration::from_secs(seconds.min(CLIENT_RETRY_AFTER_SECONDS_MAX)))
    }

    /// Returns `None` if `Retry-After` is not a date, or if that date has passed.
    fn seconds_until_retry_date(&self) -> Option<u64> {
        let retry_at = self.date_header("retry-after")?;
        u64::try_from(retry_at.as_second() - self.sent_at().as_second()).ok()
    }

    /// Returns the time of the `Date` header, or else this machine's time.
    pub(crate) fn sent_at(&self) -> jiff::Timestamp {
        self.date_header("date").unwrap_or_else(jiff::Timestamp::now)
    }

    fn date_header(&self, name: &str) -> Option<jiff::Timestamp> {
        DateTimeParser::new().parse_timestamp(self.header(name)?).ok()
    }
}
