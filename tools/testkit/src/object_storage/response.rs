//! HTTP responses that the proxy returns instead of forwarding a request.

/// A canned HTTP response.
#[derive(Debug, Clone)]
pub struct MockResponse {
    status: u16,
    headers: String,
    body: String,
}

impl MockResponse {
    /// Creates a response with a status and a body.
    #[must_use]
    pub fn new(status: u16, body: impl Into<String>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    /// Creates an error response in the S3 XML format.
    #[must_use]
    pub fn error(status: u16, code: &str, message: &str) -> Self {
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
             <Error><Code>{code}</Code><Message>{message}</Message></Error>"
        );
        Self::new(status, body)
    }

    /// Returns the throttling error that S3 sends under load.
    #[must_use]
    pub fn slow_down() -> Self {
        Self::error(503, "SlowDown", "Please reduce your request rate.")
    }

    /// Returns the error that MinIO sends when its disks are full.
    #[must_use]
    pub fn full() -> Self {
        Self::error(
            507,
            "XMinioStorageFull",
            "Storage backend has reached its minimum free drive threshold.",
        )
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    pub(super) fn to_bytes(&self, method: &str) -> Vec<u8> {
        let Self { status, headers, body } = self;
        let head = format!(
            "HTTP/1.1 {status} \r\n{headers}content-length: {}\r\nconnection: close\r\n\r\n",
            body.len()
        );
        (if method == "HEAD" { head } else { head + body }).into_bytes()
    }
}
