//! A non-blocking connection of the load generator, with at most one request in flight (no
//! pipelining).

use std::{
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpStream},
    time::Instant,
};

use anyhow::{Context, Result, bail};

use super::{
    reader::{ResponseParser, WireProtocol},
    requests::{LoadRequestGenerator, ReadOrWrite},
};

/// A non-blocking connection.
pub(super) struct LoadConnection {
    stream: TcpStream,
    reader: ResponseParser,
    request: Vec<u8>,
    written: usize,
    in_flight: Option<InFlightRequest>,
}

/// A request in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct InFlightRequest {
    pub(super) intended: Instant,
    pub(super) sent: Instant,
    pub(super) kind: ReadOrWrite,
}

impl LoadConnection {
    pub(super) fn open(port: u16, protocol: WireProtocol) -> Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .with_context(|| format!("connecting to port {port}"))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            reader: ResponseParser::new(protocol),
            request: Vec::new(),
            written: 0,
            in_flight: None,
        })
    }

    pub(super) const fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns the request in flight, if any.
    pub(super) const fn in_flight(&self) -> Option<InFlightRequest> {
        self.in_flight
    }

    /// Sends the request with the sequence number `number`.
    pub(super) fn send(
        &mut self,
        number: u64,
        requests: &mut LoadRequestGenerator,
        intended: Instant,
        now: Instant,
    ) -> Result<()> {
        self.request.clear();
        self.written = 0;
        let kind = requests.write(number, &mut self.request);
        self.in_flight = Some(InFlightRequest { intended, sent: now, kind });
        self.write()
    }

    /// Resumes I/O after an epoll event. Returns the in-flight request if its response is complete.
    pub(super) fn resume(&mut self, buffer: &mut [u8]) -> Result<Option<InFlightRequest>> {
        self.write()?;
        loop {
            let count = match self.stream.read(buffer) {
                Ok(0) => bail!("the server closed a connection"),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error).context("reading a response"),
            };
            if self.reader.feed(buffer.get(..count).unwrap_or_default())? {
                return self
                    .in_flight
                    .take()
                    .map(Some)
                    .context("the server sent a response without a request");
            }
            // A short read has drained the socket, so epoll will report any new data.
            if count < buffer.len() {
                return Ok(None);
            }
        }
    }

    fn write(&mut self) -> Result<()> {
        while let Some(rest) = self.request.get(self.written..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("sending a request"),
            }
        }
        Ok(())
    }
}
