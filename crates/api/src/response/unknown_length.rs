//! The body of a HEAD response that must not have a `Content-Length`.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};

/// An empty body that does not report a length. It is used for HEAD responses whose length is
/// unknown without reading the value.
pub(crate) struct UnknownLengthBody;

impl HttpBody for UnknownLengthBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(None)
    }
}
