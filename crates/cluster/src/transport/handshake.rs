//! The beginning of a link: both nodes say who they are, and prove that they know the cluster's secret.
//!
//! ```text
//! caller    `kvstore link 1`, its id, 32 random bytes
//! answerer  its id, 32 random bytes, keyed hash of all that was said
//! caller    keyed hash of the same, under another name
//! ```

use std::io;

use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::peer_connection::BoxStream;

const GREETING: &[u8; 14] = b"kvstore link 1";

/// The keys of the handshake. While the secret is rotated there is a second one, which the answerer may prove in place of the first.
pub(crate) struct Secrets {
    primary: [u8; 32],
    secondary: Option<[u8; 32]>,
}

impl Secrets {
    pub(crate) fn new(primary: &str, secondary: Option<&str>) -> Self {
        let derive = |text: &str| {
            blake3::derive_key("kvstore 2026 links between the nodes of a cluster", text.as_bytes())
        };
        Self { primary: derive(primary), secondary: secondary.map(derive) }
    }
}

fn prove(secret: &[u8; 32], label: &str, transcript: &[u8]) -> [u8; 32] {
    blake3::Hasher::new_keyed(secret).update(label.as_bytes()).update(transcript).finalize().into()
}

fn handshake_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

fn secret_mismatch(id: u64) -> io::Error {
    handshake_error(&format!("node {id:016x} has another KVSTORE_CLUSTER_SECRET"))
}

fn hello(id: u64) -> io::Result<Vec<u8>> {
    let mut hello = [&GREETING[..], &id.to_le_bytes(), &[0; 32]].concat();
    getrandom::fill(hello.get_mut(GREETING.len() + 8..).unwrap_or_default())
        .map_err(io::Error::other)?;
    Ok(hello)
}

fn parse_hello(hello: &[u8]) -> io::Result<u64> {
    let id = hello.strip_prefix(GREETING).and_then(|rest| rest.first_chunk::<8>());
    id.map(|id| u64::from_le_bytes(*id)).ok_or_else(|| {
        handshake_error("what answers there is no node of a cluster, or of another version")
    })
}

/// Greets the node that was called, and gives its id.
pub(crate) async fn initiate(
    stream: &mut BoxStream,
    own_id: u64,
    secrets: &Secrets,
) -> io::Result<u64> {
    let ours = hello(own_id)?;
    stream.write_all(&ours).await?;
    stream.flush().await?;
    let (mut theirs, mut proof) = (vec![0; ours.len()], [0; 32]);
    stream.read_exact(&mut theirs).await?;
    let id = parse_hello(&theirs)?;
    stream.read_exact(&mut proof).await?;
    let transcript = [ours, theirs].concat();
    let mut known = std::iter::once(&secrets.primary).chain(&secrets.secondary);
    let secret = known.find(|secret| proof.ct_eq(&prove(secret, "answers", &transcript)).into());
    // Zeros prove nothing, and let the answerer tell another secret from a caller that gave up.
    stream.write_all(&secret.map_or([0; 32], |secret| prove(secret, "calls", &transcript))).await?;
    stream.flush().await?;
    secret.map(|_| id).ok_or_else(|| secret_mismatch(id))
}

/// Greets a node that calls, and gives its id.
pub(crate) async fn respond(
    stream: &mut BoxStream,
    own_id: u64,
    secrets: &Secrets,
) -> io::Result<u64> {
    let secret = &secrets.primary;
    let ours = hello(own_id)?;
    let (mut theirs, mut proof) = (vec![0; ours.len()], [0; 32]);
    stream.read_exact(&mut theirs).await?;
    let id = parse_hello(&theirs)?;
    let transcript = [&theirs[..], &ours].concat();
    stream.write_all(&ours).await?;
    stream.write_all(&prove(secret, "answers", &transcript)).await?;
    stream.flush().await?;
    stream.read_exact(&mut proof).await?;
    if !bool::from(proof.ct_eq(&prove(secret, "calls", &transcript))) {
        return Err(secret_mismatch(id));
    }
    Ok(id)
}
