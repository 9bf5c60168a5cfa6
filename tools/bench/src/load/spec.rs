//! Describes a load, and encodes its operations.

use anyhow::{Context, Result};

use super::{
    replies::WireProtocol,
    template::{Draws, TextTemplate},
};

#[derive(Clone)]
pub(crate) struct LoadSpec {
    pub(crate) protocol: WireProtocol,
    pub(super) connections: usize,
    pub(super) pipeline: usize,
    pub(super) weight: f64,
    pub(super) fixed_rate: Option<f64>,
    operations: Vec<OperationTemplate>,
    draws: Draws,
    scratch: Vec<u8>,
}

#[derive(Clone)]
enum OperationTemplate {
    /// The words of each command.
    Redis(Vec<Vec<TextTemplate>>),
    Http {
        head: TextTemplate,
        body: TextTemplate,
    },
}

impl LoadSpec {
    /// Each operation is a random one of the templates. A Redis template has commands that are
    /// separated by `; `. An HTTP template has a method, a path, and optionally a body and a header,
    /// which are separated by spaces.
    pub(crate) fn new(protocol: WireProtocol, templates: &[impl AsRef<str>]) -> Result<Self> {
        let parse = match protocol {
            WireProtocol::Redis => parse_redis,
            WireProtocol::Http => parse_http,
        };
        Ok(Self {
            protocol,
            connections: 50,
            pipeline: 1,
            weight: 1.0,
            fixed_rate: None,
            operations: templates.iter().map(|text| parse(text.as_ref())).collect::<Result<_>>()?,
            draws: Draws::new(),
            scratch: Vec::new(),
        })
    }

    pub(crate) fn redis(template: impl AsRef<str>) -> Result<Self> {
        Self::new(WireProtocol::Redis, &[template])
    }

    pub(crate) fn connections(self, connections: usize) -> Self {
        Self { connections, ..self }
    }

    /// Keeps this many operations in flight on each connection. Writes block, so their replies must
    /// fit into the socket's buffers.
    pub(crate) fn pipeline(self, pipeline: usize) -> Self {
        Self { pipeline, ..self }
    }

    /// Counts each operation this many times in the rate, such as once for each item of a batch.
    pub(crate) fn weight(self, weight: f64) -> Self {
        Self { weight, ..self }
    }

    /// Sends this many operations per second, instead of as many as possible.
    pub(crate) fn fixed_rate(self, rate: f64) -> Self {
        Self { fixed_rate: Some(rate), ..self }
    }

    /// Appends the next operation, and returns the number of replies that it gets.
    pub(super) fn encode(&mut self, out: &mut Vec<u8>) -> Result<usize> {
        let choice = self.draws.begin_operation(self.operations.len());
        match self.operations.get(choice).context("the load has no operations")? {
            OperationTemplate::Redis(commands) => {
                for words in commands {
                    push_length("*", words.len(), out);
                    for word in words {
                        word.expand(&mut self.draws, &mut self.scratch);
                        push_length("$", self.scratch.len(), out);
                        out.append(&mut self.scratch);
                        out.extend(b"\r\n");
                    }
                }
                Ok(commands.len())
            }
            OperationTemplate::Http { head, body } => {
                head.expand(&mut self.draws, out);
                body.expand(&mut self.draws, &mut self.scratch);
                if !self.scratch.is_empty() {
                    out.extend(b"Content-Type: application/json\r\n");
                    push_length("Content-Length: ", self.scratch.len(), out);
                }
                out.extend(b"\r\n");
                out.append(&mut self.scratch);
                Ok(1)
            }
        }
    }
}

fn parse_redis(text: &str) -> Result<OperationTemplate> {
    let words = |command: &str| command.split(' ').map(TextTemplate::parse).collect();
    text.split("; ").map(words).collect::<Result<_>>().map(OperationTemplate::Redis)
}

fn parse_http(text: &str) -> Result<OperationTemplate> {
    let mut fields = text.splitn(4, ' ');
    let method = fields.next().unwrap_or_default();
    let path = fields.next().context("a request has no path")?;
    let body = TextTemplate::parse(fields.next().unwrap_or_default())?;
    let header = fields.next().map(|header| format!("{header}\r\n")).unwrap_or_default();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{header}");
    Ok(OperationTemplate::Http { head: TextTemplate::parse(&head)?, body })
}

fn push_length(prefix: &str, length: usize, out: &mut Vec<u8>) {
    out.extend(prefix.as_bytes());
    out.extend(itoa::Buffer::new().format(length).as_bytes());
    out.extend(b"\r\n");
}
