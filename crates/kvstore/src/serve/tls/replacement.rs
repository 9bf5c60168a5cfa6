//! Decides whether a reloaded certificate may replace the active one.
//!
//! A reload must not lock out clients that work now, so it is rejected if the new certificate is
//! worse than the previous one. The first load has no such checks, so a restart overrides them.

use rustls::{client::verify_server_name, pki_types::ServerName, server::ParsedCertificate};

use super::{
    certificate::X509Certificate, chain::CertificateChain, loaded::LoadedCertificate,
    verdict::ChainTrust,
};

/// Returns an error if clients that accept `previous` may reject `new`. The message completes a
/// sentence about the new certificate.
pub(super) fn check_replacement(
    new: &LoadedCertificate,
    previous: &LoadedCertificate,
) -> Result<(), String> {
    let previous_verdict = previous.verdict_now();
    let new_trust = match &new.verdict_at_load {
        Ok(trust) => *trust,
        // Clients that tolerate the previous certificate's fault still need renewals.
        Err(fault) if previous_verdict.as_ref() == Err(fault) => return Ok(()),
        Err(fault) => return Err(format!("{fault}; replace the file")),
    };

    // A certificate without faults is always better than a faulty one.
    let Ok(previous_trust) = previous_verdict else { return Ok(()) };

    if new_trust == ChainTrust::UnknownAlgorithm && previous_trust != ChainTrust::UnknownAlgorithm {
        let reason = "uses a signature algorithm that some clients reject, including kvstore's; \
            sign it with SHA-256 or SHA-384, or restart the server to use it anyway";
        return Err(reason.to_owned());
    }

    if new_trust != ChainTrust::KnownCa {
        let has_lost_known_ca = previous_trust == ChainTrust::KnownCa;
        if has_lost_known_ca || seems_incomplete(&new.chain, &previous.chain) {
            return Err(format!(
                "has the unknown issuer {}; append the missing intermediate certificates, or if \
                 the CA has changed, add it to --ca-file or restart the server",
                new.chain.required_ca()
            ));
        }
    }

    if let Some(name) = lost_name(new.chain.leaf(), previous.chain.leaf()) {
        return Err(format!(
            "is no longer valid for {name}; add that name, or restart the server if no client uses it"
        ));
    }
    Ok(())
}

/// Guesses whether certificates are missing from the file of `new`. Without a known CA, a missing
/// intermediate certificate looks the same as a change of CA, so the previous file is the only
/// clue.
fn seems_incomplete(new: &CertificateChain, previous: &CertificateChain) -> bool {
    // A self-signed certificate has no CA, which is a loss only if the previous one had a CA.
    if new.leaf().is_self_signed() {
        return !previous.leaf().is_self_signed();
    }

    // The file is complete if it reaches a root, or the CA that clients already had to trust.
    let top = new.top();
    if top.is_self_signed() || top.has_same_issuer_as(previous.top()) {
        return false;
    }

    // An intermediate certificate in either file suggests that the leaf needs one too.
    let ends_at_leaf = top.der == new.leaf().der;
    if ends_at_leaf && (has_intermediate(new) || has_intermediate(previous)) {
        return true;
    }

    // The previous file contained the issuer at which the new file stops.
    previous.bundled().iter().any(|certificate| certificate.is_issuer_of(top))
}

fn has_intermediate(chain: &CertificateChain) -> bool {
    chain.bundled().iter().any(|certificate| !certificate.is_self_signed())
}

/// Returns a host name or address that only `previous` is valid for.
fn lost_name(new: &X509Certificate, previous: &X509Certificate) -> Option<String> {
    let new = ParsedCertificate::try_from(&new.der).ok()?;

    for name in previous.names() {
        // A wildcard is not a valid server name, so test it with a made-up label, which only
        // another wildcard covers.
        let Ok(server_name) = ServerName::try_from(name.replace('*', "any-label")) else {
            continue;
        };
        if verify_server_name(&new, &server_name).is_err() {
            return Some(name);
        }
    }
    None
}
