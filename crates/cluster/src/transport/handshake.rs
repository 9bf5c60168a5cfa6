//! The handshake of a peer connection. Both nodes identify themselves and prove that they know the
//! cluster secret.
//!
//! ```text
//! initiator   `kvstore link 1`, its ID, 24 random bytes, `version`, its protocol version
//! responder   the same five fields, then a keyed hash of the transcript
//! initiator   a keyed hash of the same transcript with a different label
//! ```

use std::io;

use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{messages::VERSION, peer_connection::BoxStream};

const GREETING: &[u8; 14] = b"kvstore link 1";
const VERSION_LABEL: &[u8; 7] = b"version";
/// The labels of the two proofs. They differ so that one side's proof is not valid for the other.
const RESPONDER_LABEL: &str = "answers";
const INITIATOR_LABEL: &str = "calls";

/// The handshake keys. While the secret is being rotated, the initiator also accepts a proof based
/// on a second key.
pub(crate) struct HandshakeSecrets {
    primary: [u8; 32],
    secondary: Option<[u8; 32]>,
}

impl HandshakeSecrets {
    pub(crate) fn new(primary: &str, secondary: Option<&str>) -> Self {
        Self { primary: derive_key(primary), secondary: secondary.map(derive_key) }
    }
}

fn derive_key(secret: &str) -> [u8; 32] {
    blake3::derive_key("kvstore 2026 links between the nodes of a cluster", secret.as_bytes())
}

fn prove(secret: &[u8; 32], label: &str, transcript: &[u8]) -> [u8; 32] {
    blake3::Hasher::new_keyed(secret).update(label.as_bytes()).update(transcript).finalize().into()
}

fn handshake_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

fn secret_mismatch(id: u64) -> io::Error {
    handshake_error(&format!("node {id:016x} has a different KVSTORE_CLUSTER_SECRET"))
}

/// Builds the five fields with which each side introduces itself.
fn hello(id: u64) -> io::Result<Vec<u8>> {
    let mut nonce = [0; 24];
    getrandom::fill(&mut nonce).map_err(io::Error::other)?;
    Ok([&GREETING[..], &id.to_le_bytes(), &nonce, VERSION_LABEL, &[VERSION]].concat())
}

/// Returns the ID of the node that has sent `hello`. Fails if its protocol is too old.
fn parse_hello(hello: &[u8]) -> io::Result<u64> {
    let Some(id) = hello.strip_prefix(GREETING).and_then(|rest| rest.first_chunk::<8>()) else {
        return Err(handshake_error("the peer is not a cluster node"));
    };
    let id = u64::from_le_bytes(*id);

    match hello {
        [rest @ .., version] if rest.ends_with(VERSION_LABEL) && *version >= VERSION => Ok(id),
        _ => Err(handshake_error(&format!(
            "node {id:016x} runs a build from before version 0.1.0; stop all nodes, and then start \
             them with the new version"
        ))),
    }
}

/// Performs the handshake as the initiator, and returns the ID of the peer.
pub(crate) async fn initiate(
    stream: &mut BoxStream,
    own_id: u64,
    secrets: &HandshakeSecrets,
) -> io::Result<u64> {
    let ours = hello(own_id)?;
    stream.write_all(&ours).await?;
    stream.flush().await?;

    let mut theirs = vec![0; ours.len()];
    stream.read_exact(&mut theirs).await?;
    let peer_id = parse_hello(&theirs)?;

    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    let transcript = [ours, theirs].concat();

    let mut known_secrets = std::iter::once(&secrets.primary).chain(&secrets.secondary);
    let secret = known_secrets
        .find(|secret| proof.ct_eq(&prove(secret, RESPONDER_LABEL, &transcript)).into());

    // If no secret matches, send zeros. They prove nothing, but let the responder distinguish a
    // wrong secret from an initiator that disconnected.
    let own_proof = secret.map_or([0; 32], |secret| prove(secret, INITIATOR_LABEL, &transcript));
    stream.write_all(&own_proof).await?;
    stream.flush().await?;

    if secret.is_some() { Ok(peer_id) } else { Err(secret_mismatch(peer_id)) }
}

/// Performs the handshake as the responder, and returns the ID of the peer.
pub(crate) async fn respond(
    stream: &mut BoxStream,
    own_id: u64,
    secrets: &HandshakeSecrets,
) -> io::Result<u64> {
    let secret = &secrets.primary;
    let ours = hello(own_id)?;

    let mut theirs = vec![0; ours.len()];
    stream.read_exact(&mut theirs).await?;
    let peer_id = parse_hello(&theirs)?;

    let transcript = [&theirs[..], &ours].concat();
    stream.write_all(&ours).await?;
    stream.write_all(&prove(secret, RESPONDER_LABEL, &transcript)).await?;
    stream.flush().await?;

    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    if !bool::from(proof.ct_eq(&prove(secret, INITIATOR_LABEL, &transcript))) {
        return Err(secret_mismatch(peer_id));
    }
    Ok(peer_id)
}
