//! A proxy for in-process peer connections that lets a test slow them down, cut them or corrupt a
//! byte.

use std::{io, sync::Arc, time::Duration};

use kvstore_cluster::{BoxStream, PeerConnector};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::watch,
};

const CHUNK_BYTES: usize = 16 << 10;

/// What happens to the bytes that the dialing node sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValveFlow {
    Open,
    /// Each connection passes this many bytes, and then only enough to stay alive.
    SlowAfter(usize),
    /// Corrupts one byte in the first connection that passes this many bytes, and then switches to
    /// `Open`.
    FlipAt(usize),
    /// Closes existing connections and blocks new ones.
    Cut,
}

#[derive(Clone)]
pub(crate) struct Valve(Arc<watch::Sender<ValveFlow>>);

impl Valve {
    pub(crate) fn new(flow: ValveFlow) -> Self {
        Self(Arc::new(watch::Sender::new(flow)))
    }

    pub(crate) fn set(&self, flow: ValveFlow) {
        self.0.send_replace(flow);
    }

    pub(crate) fn flow(&self) -> ValveFlow {
        *self.0.borrow()
    }

    /// Returns a connector that routes connections through this valve if their URL satisfies
    /// `matches_url`.
    pub(crate) fn wrap(
        &self,
        connect: &PeerConnector,
        matches_url: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> PeerConnector {
        let (valve, connect) = (self.clone(), Arc::clone(connect));
        Arc::new(move |url| {
            if !matches_url(&url) {
                return connect(url);
            }
            let (valve, connect) = (valve.clone(), Arc::clone(&connect));
            Box::pin(async move {
                if valve.flow() == ValveFlow::Cut {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let (near, middle) = tokio::io::duplex(256 << 10);
                tokio::spawn(valve.proxy(Box::new(middle), connect(url).await?));
                Ok(Box::new(near) as BoxStream)
            })
        })
    }

    async fn proxy(self, caller: BoxStream, callee: BoxStream) {
        let ((mut from_caller, mut to_caller), (mut from_callee, mut to_callee)) =
            (tokio::io::split(caller), tokio::io::split(callee));
        let forward = async {
            let (mut chunk, mut passed) = (vec![0; CHUNK_BYTES], 0);
            while let read @ 1.. = from_caller.read(&mut chunk).await? {
                passed += read;
                match self.flow() {
                    ValveFlow::SlowAfter(bytes) if passed > bytes => {
                        tokio::time::sleep(Duration::from_millis(200)).await
                    }
                    ValveFlow::FlipAt(bytes) if passed > bytes && read == CHUNK_BYTES => {
                        chunk.iter_mut().skip(read / 2).take(1).for_each(|byte| *byte ^= 1);
                        self.set(ValveFlow::Open);
                    }
                    _ => {}
                }
                to_callee.write_all(chunk.split_at(read).0).await?;
            }
            io::Result::Ok(())
        };
        let mut flow = self.0.subscribe();
        tokio::select! {
            _ = forward => {}
            _ = tokio::io::copy(&mut from_callee, &mut to_caller) => {}
            _ = flow.wait_for(|flow| *flow == ValveFlow::Cut) => {}
        }
    }
}
