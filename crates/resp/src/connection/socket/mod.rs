//! A connection's socket and its buffers, which it holds only while they contain data. This module
//! receives bytes and writes replies, but does not interpret commands.

mod receive;
mod send;

use std::{io, sync::Arc};

use bytes::BytesMut;
use kvstore_net::{ClientStream, ConnectionState, DropReason};
use kvstore_service::{Budget, Reservation};

use crate::node::mailbox::Mailbox;

/// The factor by which the memory for received bytes may exceed their size. The buffer doubles as
/// it grows, and a value is copied once on its way to the disk.
const MEMORY_FACTOR: u64 = 2;

pub(crate) struct RespSocket {
    stream: ClientStream,
    state: Arc<ConnectionState>,
    /// Received bytes that have not been parsed yet.
    input: BytesMut,
    output: Vec<u8>,
    /// The number of bytes received in this iteration of the connection's main loop, plus the
    /// earlier bytes that have not been processed yet. `reservation` covers their memory.
    received: usize,
    reservation: Reservation,
    /// The maximum input that is buffered while the client is not reading. Many clients send a
    /// whole pipeline before they read any reply.
    read_ahead_bytes: usize,
    backlog: Option<Box<ReplyBacklog>>,
    /// The budget for the backlog, or `None` if no backlog is allowed.
    backlog_budget: Option<Budget>,
    /// The budget for the buffers of a connection that is waiting for its client to read.
    reply_budget: Budget,
    /// The queue of Pub/Sub messages, while the connection sends them. A write then normally has no
    /// timeout, because the mailbox disconnects a subscriber that falls too far behind.
    subscriber: Option<Arc<Mailbox>>,
}

/// The replies for a client that is still sending a pipeline and is not reading yet.
struct ReplyBacklog {
    bytes: BytesMut,
    reservation: Reservation,
}

impl RespSocket {
    pub(crate) fn new(stream: ClientStream, state: Arc<ConnectionState>, budget: &Budget) -> Self {
        Self {
            stream,
            state,
            input: BytesMut::new(),
            output: Vec::new(),
            received: 0,
            reservation: budget.empty_reservation(),
            read_ahead_bytes: 0,
            backlog: None,
            backlog_budget: None,
            reply_budget: budget.clone(),
            subscriber: None,
        }
    }

    /// Switches to the budgets and the read-ahead limit of an authenticated connection.
    pub(crate) fn set_authenticated(
        &mut self,
        budget: &Budget,
        reply_budget: &Budget,
        read_ahead_bytes: usize,
    ) {
        // Every iteration calls this, and switching again would release the input's reservation.
        // The read-ahead limit is 0 until the first switch, so it shows whether that has happened.
        let is_up_to_date = self.read_ahead_bytes == read_ahead_bytes;
        if !is_up_to_date {
            self.reservation = budget.empty_reservation();
            self.read_ahead_bytes = read_ahead_bytes;
            self.backlog_budget = Some(budget.clone());
            self.reply_budget = reply_budget.clone();
        }
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Returns the unparsed input, in which the parser may unquote the words of an inline command.
    pub(crate) fn input(&mut self) -> &mut [u8] {
        &mut self.input
    }

    pub(crate) fn discard_input(&mut self) {
        self.input.clear();
    }

    pub(crate) const fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    pub(crate) fn discard_output(&mut self) {
        self.output.clear();
    }

    /// Holds back what is written next, so that it arrives together with the close.
    pub(crate) fn cork(&mut self) {
        self.stream.cork();
    }

    pub(crate) fn is_closed_by_peer(&self) -> bool {
        self.stream.is_closed_by_peer()
    }

    /// Returns the stream, so that it can be closed after the last reply has been sent.
    pub(crate) const fn stream_to_close(&mut self) -> &mut ClientStream {
        &mut self.stream
    }

    pub(crate) fn set_subscriber(&mut self, mailbox: Option<Arc<Mailbox>>) {
        self.subscriber = mailbox;
    }

    pub(crate) fn state(&self) -> Arc<ConnectionState> {
        Arc::clone(&self.state)
    }

    pub(crate) fn report_drop(&self, reason: DropReason) {
        self.state.report_drop(reason);
    }

    pub(crate) const fn is_authenticated(&self) -> bool {
        // Only `set_authenticated` allows reading ahead.
        self.read_ahead_bytes > 0
    }

    /// Flushes the remaining output of an iteration and frees its buffers.
    pub(crate) async fn end_iteration(&mut self) -> io::Result<()> {
        self.flush().await?;
        self.shrink_input();
        Ok(())
    }

    /// Sends the final replies.
    pub(crate) async fn finish(&mut self) -> io::Result<()> {
        self.backlog_budget = None;
        self.flush().await
    }
}
