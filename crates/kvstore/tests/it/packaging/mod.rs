//! The server under systemd and with the Kubernetes manifest.

mod kubernetes;
mod systemd;
