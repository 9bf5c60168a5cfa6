//! Reads and writes the frames of a connection between two nodes.
//!
//! ```text
//! frame   body length (4 bytes), call number (8 bytes), kind (1 byte), body
//! ```
//!
//! Both ends send keepalives. A connection that stays silent therefore indicates a suspended or
//! failed node, while a large body on a slow network does not time out.

use std::{io, time::Duration};

use bytes::{Buf as _, Bytes};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufWriter, WriteHalf},
    sync::mpsc,
    time::timeout,
};

/// A byte stream over any transport.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// A connection to another node.
pub type BoxStream = Box<dyn PeerStream>;

const FRAME_HEADER_BYTES: usize = 13;
/// The size of the read buffer and of the write buffer.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// This is larger than any commit group.
const FRAME_BYTES_MAX: usize = 512 << 20;
pub(super) const KEEPALIVE: u8 = 0;
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(300);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A request, a reply or a keepalive.
pub(super) struct PeerFrame {
    pub(super) call: u64,
    pub(super) kind: u8,
    pub(super) body: Bytes,
}

impl PeerFrame {
    pub(super) const fn keepalive(body: Bytes) -> Self {
        Self { call: 0, kind: KEEPALIVE, body }
    }
}

/// The part of a frame that precedes its body.
pub(super) struct FrameHeader {
    pub(super) length: usize,
    pub(super) call: u64,
    pub(super) kind: u8,
}

pub(super) async fn read_header(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<FrameHeader> {
    let mut bytes = read_bytes(reader, FRAME_HEADER_BYTES).await?;
    let length = bytes.get_u32_le() as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(FrameHeader { length, call: bytes.get_u64_le(), kind: bytes.get_u8() })
}

/// Reads `length` bytes into a dedicated allocation. The Raft log caches slices of a body, and
/// a slice of a shared buffer would keep that whole buffer in memory.
pub(super) async fn read_bytes(
    reader: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> io::Result<Bytes> {
    let mut reader = reader.take(length as u64);
    let mut bytes = Vec::with_capacity(length);

    while bytes.len() < length {
        let read = timeout(READ_TIMEOUT, reader.read_buf(&mut bytes)).await??;
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.into())
}

/// Writes the queued frames, and a keepalive whenever there is nothing to send for a while.
pub(super) async fn send(
    writer: WriteHalf<BoxStream>,
    mut queue: mpsc::Receiver<PeerFrame>,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    loop {
        // Frames that are already queued share one flush.
        if queue.is_empty() {
            writer.flush().await?;
        }

        let PeerFrame { call, kind, body } = match timeout(KEEPALIVE_INTERVAL, queue.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(_) => PeerFrame::keepalive(Bytes::new()),
        };

        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        writer.write_all(&length.to_le_bytes()).await?;
        writer.write_all(&call.to_le_bytes()).await?;
        writer.write_all(&[kind]).await?;
        writer.write_all(&body).await?;
    }
}
