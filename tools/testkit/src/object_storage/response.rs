//! `MockResponse`: an HTTP answer that the proxy gives in place of the server.

/// An answer.
#[derive(Debug, Clone)]
pub struct MockResponse {
    status: u16,
    headers: String,
    body: String,
}

impl MockResponse {
    /// One with this body.
    #[must_use]
    pub fn new(status: u16, body: impl Into<String>) -> Self {
        Self { status, headers: String::new(), body: body.into() }
    }

    /// An error in the form of S3.
    #[must_use]
    pub fn error(status: u16, code: &str, message: &str) -> Self {
        let body = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>"
        );
        Self::new(status, body)
    }

    /// What S3 says under load.
    #[must_use]
    pub fn slow_down() -> Self {
        Self::error(503, "SlowDown", "Please reduce your request rate.")
    }

    /// What MinIO says when its disks are full.
    #[must_use]
    pub fn full() -> Self {
        Self::error(
            507,
            "XMinioStorageFull",
            "Storage backend has reached its minimum free drive threshold.",
        )
    }

    /// The same with one more header.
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
