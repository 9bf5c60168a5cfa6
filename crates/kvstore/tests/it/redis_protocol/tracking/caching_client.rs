//! A RESP3 connection that separates invalidations from replies.

use std::io;

use crate::support::{
    resp_client::{RespClient, WireReply, encode, split_command},
    running::ServerProcess,
};

/// Stands for the invalidation of the whole cache in a list of names.
pub(super) const EVERYTHING: &str = "*";
/// The key whose invalidation shows that all earlier ones have arrived.
const MARKER: &str = "a:marker";

pub(super) struct CachingClient {
    pub(super) wire: RespClient,
    /// The names that have been invalidated since they were last taken.
    pub(super) invalidated: Vec<String>,
}

impl CachingClient {
    pub(super) fn connect(server: &ServerProcess, options: &str) -> Self {
        Self::start(RespClient::connect(server), options)
    }

    pub(super) fn start(mut wire: RespClient, options: &str) -> Self {
        wire.query("HELLO 3");
        assert_eq!(wire.query(format!("CLIENT TRACKING ON {options}").trim_end()), "+OK");
        Self { wire, invalidated: Vec::new() }
    }

    pub(super) fn send(&mut self, commands: &str) -> io::Result<usize> {
        let commands: Vec<_> = commands.split("; ").map(split_command).collect();
        self.wire.send(&encode(&commands)).map(|()| commands.len())
    }

    /// Reads the next message, and returns it unless it is an invalidation.
    pub(super) fn receive(&mut self) -> io::Result<Option<String>> {
        match self.wire.read()? {
            WireReply::List('>', parts) => {
                match parts.get(1) {
                    Some(WireReply::List(_, names)) => {
                        self.invalidated.extend(names.iter().map(ToString::to_string));
                    }
                    _ => self.invalidated.push(EVERYTHING.into()),
                }
                Ok(None)
            }
            reply => Ok(Some(reply.to_string())),
        }
    }

    pub(super) fn try_query(&mut self, commands: &str) -> io::Result<String> {
        let count = self.send(commands)?;
        let mut replies = Vec::new();
        while replies.len() < count {
            replies.extend(self.receive()?);
        }
        Ok(replies.join("; "))
    }

    #[track_caller]
    pub(super) fn query(&mut self, commands: &str) -> String {
        let replies = self.try_query(commands).expect(commands);
        assert!(!replies.starts_with('-') && !replies.contains("; -"), "{commands}: {replies}");
        replies
    }

    /// Waits for the invalidation of a name without sending anything, and returns the names before it.
    #[track_caller]
    pub(super) fn wait_for(&mut self, name: &str) -> Vec<String> {
        while !self.invalidated.iter().any(|invalidated| invalidated == name) {
            let message = self.receive();
            assert!(
                matches!(message, Ok(None)),
                "{message:?} instead of the invalidation of {name}"
            );
        }

        let mut others = std::mem::take(&mut self.invalidated);
        others.retain(|invalidated| invalidated != name);
        others
    }

    /// Returns the sorted names that all writes so far have invalidated.
    #[track_caller]
    pub(super) fn take_invalidated(&mut self, writer: &mut RespClient) -> Vec<String> {
        self.try_query(&format!("CLIENT CACHING YES; GET {MARKER}")).expect("replies");
        assert_eq!(writer.query(&format!("SET {MARKER} 1")), "+OK");

        let mut names = self.wait_for(MARKER);
        names.sort();
        names
    }
}
