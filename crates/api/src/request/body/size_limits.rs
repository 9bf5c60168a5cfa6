//! The size limits of a request body. A body must fit both its size setting and the memory budget,
//! which limits the total memory of in-flight requests.

use kvstore_service::log_setting_once;

use crate::{
    limits::BODY_COPIES,
    problem::{ApiProblem, ProblemKind},
    state::RequestContext,
};

/// A body size limit and the name of the setting that controls it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub(crate) bytes: usize,
    pub(crate) name: &'static str,
}

/// The limits on the size of one body.
pub(crate) struct SizeLimits {
    setting: BodyLimit,
    /// The number of bytes that do not count toward `setting`.
    exempt_bytes: u64,
    /// The longest body that the memory budget allows.
    budget_bytes_max: u64,
    /// The most memory that is reserved for the body.
    pub(super) memory_max: u64,
}

impl SizeLimits {
    /// Returns the limits for an ordinary body, all of whose copies must fit in the budget.
    pub(super) fn ordinary(api: &RequestContext<'_>, setting: BodyLimit) -> Self {
        let budget = api.session.budget().limit();
        Self {
            setting,
            exempt_bytes: 0,
            budget_bytes_max: budget / BODY_COPIES,
            memory_max: budget,
        }
    }

    /// Returns the limits for a line of JSON that is followed by an
    /// [attachment](crate::request::attachment). They are looser, because a client must be able to
    /// write back any stored value. Up to `json_bytes_max` bytes of JSON are allowed in addition to
    /// the value.
    pub(crate) fn with_attachment(
        api: &RequestContext<'_>,
        setting: BodyLimit,
        json_bytes_max: usize,
    ) -> Self {
        let budget = api.session.budget().limit();
        let exempt_bytes = json_bytes_max as u64;
        Self {
            setting,
            exempt_bytes,
            // A value can grow to the size of the budget, for example through `SETBIT`.
            budget_bytes_max: budget.saturating_add(exempt_bytes),
            // The budget is never completely free, so reserving all of it would always fail.
            memory_max: budget / 8 * 7,
        }
    }

    /// Rejects a body that is too long.
    pub(super) fn check(
        &self,
        api: &RequestContext<'_>,
        length: BodyLength,
    ) -> Result<(), ApiProblem> {
        let (BodyLength::Declared(bytes) | BodyLength::Received(bytes)) = length;
        if bytes.saturating_sub(self.exempt_bytes) > self.setting.bytes as u64 {
            return Err(too_large(self.setting, length));
        }
        if bytes > self.budget_bytes_max {
            return Err(over_budget(api));
        }
        Ok(())
    }
}

/// The length of a body, as far as it is known.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BodyLength {
    /// The value of `Content-Length`.
    Declared(u64),
    /// The number of bytes that have arrived so far.
    Received(u64),
}

pub(crate) fn too_large(limit: BodyLimit, length: BodyLength) -> ApiProblem {
    let BodyLimit { bytes, name } = limit;
    let detail = match length {
        BodyLength::Declared(length) => {
            format!("The body has {length} bytes; the limit is {bytes} ({name}).")
        }
        BodyLength::Received(_) => format!("The body exceeds the limit of {bytes} bytes ({name})."),
    };

    match name {
        "max_value_bytes" => log_setting_once("--max-value-bytes", &detail),
        "max_body_bytes" => log_setting_once("--max-body-bytes", &detail),
        _ => {}
    }

    ApiProblem::new(ProblemKind::TooLarge, detail).close()
}

fn over_budget(api: &RequestContext<'_>) -> ApiProblem {
    let limit = api.session.budget().limit() / BODY_COPIES;
    let detail = format!(
        "The body exceeds the {limit} bytes that the memory budget for in-flight requests allows \
         (one eighth of memory_mb)."
    );
    log_setting_once("--memory-mb", &detail);
    ApiProblem::new(ProblemKind::TooLarge, detail).close()
}
