//! Reads the function libraries of a running Redis server.

use std::collections::HashMap;

use redis::{Value, cmd};

use super::{
    connection::parse_reply, server::RedisSource, visitor::RedisVisitor, writer::RedisWriter,
};
use crate::import::loss::Loss;

/// The beginnings of the errors of a server that has no functions, such as Redis 6, or a kvstore
/// server that has not enabled them.
const NO_FUNCTIONS: [&str; 2] = ["ERR unknown command", "ERR not supported"];

pub(super) const LIBRARIES_CHANGED: &str = "the function libraries changed";

/// The code of each library in sorted order, or the error with which Redis has refused to list them.
#[derive(PartialEq, Eq)]
pub(super) struct SourceLibraries(Result<Vec<Vec<u8>>, String>);

impl SourceLibraries {
    pub(super) fn read(source: &mut RedisSource) -> anyhow::Result<Self> {
        let listing = cmd("FUNCTION").arg("LIST").arg("WITHCODE").clone();
        let libraries = source.connection.run::<Vec<HashMap<String, Value>>>(&listing)?;
        let codes = libraries.and_then(|libraries| {
            let codes = libraries.into_iter().map(|mut library| library.remove("library_code"));
            codes.map(parse_reply).collect::<Result<Vec<Vec<u8>>, _>>()
        });

        let count = source.info.number("number_of_libraries");
        Ok(Self(match codes {
            Ok(mut codes) => {
                codes.sort_unstable();
                Ok(codes)
            }
            Err(_) if count == Some(0) => Ok(Vec::new()),
            Err(error) if count.is_none() && lacks_functions(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }))
    }

    /// Reports libraries that cannot be listed. The usual cause is a user who may only read keys.
    pub(super) fn check_readable(&self, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
        match &self.0 {
            Err(error) if !writer.selection.is_set() => {
                let reason = format!(
                    "the function libraries cannot be read; allow the Redis user to run FUNCTION \
                     LIST ({error})"
                );
                writer.batcher().report_loss(Loss::Functions, reason)
            }
            _ => Ok(()),
        }
    }

    /// Passes every library to the writer.
    pub(super) fn copy(&self, writer: &mut RedisWriter<'_>) -> anyhow::Result<()> {
        self.check_readable(writer)?;
        self.0.iter().flatten().try_for_each(|code| writer.library(code))
    }
}

fn lacks_functions(error: &str) -> bool {
    NO_FUNCTIONS.iter().any(|text| error.starts_with(text))
}
