//! Receives a JSON document that may be followed by an *attachment*, which is one value or element as
//! raw bytes.
//!
//! JSON makes binary data up to six times as large. Without attachments, an import or an undo could
//! therefore not write back everything that a server with the same limits has accepted.
//!
//! The JSON describes the write as usual, and the attachment supplies the data. For a batch or a
//! restore, the JSON has one item with an empty value, which `attach_value` replaces:
//!
//! ```text
//! {"items":[{"key":"logo","value":""}]}<line feed><the bytes of the value>
//! ```
//!
//! For an append to a collection, the attachment is one element, which `attached_element` parses.

use axum_core::body::Body;
use bytes::{Buf as _, Bytes};
use http::HeaderMap;
use kvstore_service::Element;
use kvstore_types::{CollectionKind, Value};

use super::{
    body::{BodyLength, BodyLimit, ReceivedBody, SizeLimits, receive, receive_within, too_large},
    headers::{body_type, expect_json},
};
use crate::{
    limits::{ATTACHMENT_JSON_BYTES_MAX, REDIS_ARGUMENTS_MAX},
    problem::{ApiProblem, ProblemKind},
    state::RequestContext,
};

/// The media type of a body that consists of one line of JSON, a line feed and the attachment.
const MEDIA_TYPE: &str = "application/vnd.kvstore.attachment";

/// The factor by which escaping can enlarge a Redis name, which the line of JSON may contain.
const ESCAPED_SIZE_FACTOR: usize = 7;

/// Returns the JSON and the attachment. The reservation of the body covers both.
pub(crate) async fn receive_document<'a>(
    api: &'a RequestContext<'_>,
    headers: &HeaderMap,
    body: Body,
) -> Result<(ReceivedBody<'a>, Option<Bytes>), ApiProblem> {
    let limit = BodyLimit { bytes: api.session.limits().body_bytes_max, name: "max_body_bytes" };
    let Err(not_json) = expect_json(headers) else {
        return Ok((receive(api, headers, body, limit).await?, None));
    };
    if !body_type(headers)?.ends_with(MEDIA_TYPE) {
        return Err(not_json);
    }

    // The size limit applies only to the attachment, so the line of JSON gets an extra allowance.
    // The allowance covers the longest Redis name that fits the limit, with every byte escaped.
    let allowance = ATTACHMENT_JSON_BYTES_MAX.min(limit.bytes.saturating_mul(ESCAPED_SIZE_FACTOR));
    let size_limits = SizeLimits::with_attachment(api, limit, allowance);
    let mut received = receive_within(api, headers, body, size_limits).await?;

    let mut bytes = Bytes::from(std::mem::take(&mut received.bytes));
    let line_feed = bytes.iter().take(allowance).position(|byte| *byte == b'\n');
    let line_feed = line_feed.ok_or_else(|| invalid("must follow one short line of JSON"))?;
    let json_line_len = line_feed + 1;
    received.bytes = bytes.split_to(json_line_len).to_vec();
    let attachment = bytes;

    if attachment.len() > limit.bytes {
        return Err(too_large(limit, BodyLength::Received(attachment.len() as u64)));
    }
    Ok((received, Some(attachment)))
}

/// Puts an attachment in place of the value of a request's only item.
pub(crate) fn attach_value(placeholder: &Value, attachment: Bytes) -> Result<Value, ApiProblem> {
    // With the JSON media type, an empty string includes its quotes.
    if !matches!(&*placeholder.bytes, b"" | b"\"\"") {
        return Err(not_one_empty_item());
    }

    Value::new(attachment, placeholder.media_type.clone())
        .map_err(|reason| invalid(&format!("is not valid JSON: {reason}")))
}

/// Parses the strings of an element, each of which follows its length as four big-endian bytes.
pub(crate) fn attached_element(
    kind: CollectionKind,
    mut attachment: Bytes,
) -> Result<Element, ApiProblem> {
    let mut strings = Vec::new();
    while !attachment.is_empty() {
        // A truncated length is rejected in the same way as a length that exceeds the attachment.
        let length = attachment.try_get_u32().map_or(usize::MAX, |length| length as usize);
        if length > attachment.len() || strings.len() > REDIS_ARGUMENTS_MAX {
            return Err(invalid("has a wrong length or too many strings"));
        }
        strings.push(attachment.split_to(length));
    }

    Element::from_strings(kind, &strings).map_err(invalid)
}

pub(crate) fn not_one_empty_item() -> ApiProblem {
    invalid("requires exactly one item, whose value is an empty string")
}

fn invalid(problem: &str) -> ApiProblem {
    ApiProblem::new(ProblemKind::BadRequest, format!("The attachment {problem}."))
}
