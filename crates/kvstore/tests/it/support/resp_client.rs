//! A minimal RESP client that exposes replies exactly as they were sent, and helpers that start a
//! server with the Redis protocol enabled.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpStream},
};

use tempfile::TempDir;

use crate::support::running::{DEADLINE, ServerProcess};

pub(crate) const LISTEN: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];

/// With these settings, a few dozen elements form a tree with several levels.
pub(crate) const SMALL_PAGES: [&str; 4] =
    ["--collection-page-bytes", "64", "--hash-document-max-kb", "1"];

pub(crate) const TIMEOUT_ERROR: &str = "-ERR the command ran for too long and was rolled back (the limit is 5 seconds, or 60 for a listing)";

pub(crate) type CommandArgs = Vec<Vec<u8>>;

/// A reply with its RESP type byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WireReply {
    Line(char, String),
    Bulk(Vec<u8>),
    List(char, Vec<WireReply>),
}

impl fmt::Display for WireReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line('$' | '*' | '_', _) => f.write_str("nil"),
            Self::Line(kind, text) => write!(f, "{kind}{text}"),
            Self::Bulk(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
            Self::List(_, all) => {
                write!(f, "[{}]", all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
            }
        }
    }
}

pub(crate) fn split_command(line: &str) -> CommandArgs {
    line.split(' ').map(Into::into).collect()
}

pub(crate) fn encode(commands: &[CommandArgs]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        bytes.extend(format!("*{}\r\n", command.len()).bytes());
        for word in command {
            bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }
    bytes
}

/// Starts a server and returns it with the guard of its temporary data directory.
pub(crate) fn start(arguments: &[&str]) -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[&LISTEN, arguments].concat()), dir)
}

pub(crate) fn port(server: &ServerProcess) -> u16 {
    let output = server.log();
    let line = output
        .lines()
        .find(|line| line.starts_with("  Redis "))
        .expect("the banner should contain the Redis address");
    line.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

pub(crate) struct RespClient(BufReader<TcpStream>);

impl RespClient {
    pub(crate) fn connect(server: &ServerProcess) -> Self {
        Self::connect_to_port(port(server))
    }

    pub(crate) fn connect_to_port(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port));
        Self::from_socket(stream.expect("the server should be listening"))
    }

    pub(crate) fn from_socket(stream: TcpStream) -> Self {
        stream
            .set_read_timeout(Some(DEADLINE))
            .and(stream.set_write_timeout(Some(DEADLINE)))
            .and(stream.set_nodelay(true))
            .expect("options");
        Self(BufReader::new(stream))
    }

    /// Returns the underlying socket and discards the read buffer.
    pub(crate) fn into_socket(self) -> TcpStream {
        self.0.into_inner()
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Closes the sending side only.
    pub(crate) fn finish_sending(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).expect("an open connection");
    }

    /// Returns whether a reply has started to arrive, without blocking.
    pub(crate) fn has_reply(&mut self) -> bool {
        self.0.get_ref().set_nonblocking(true).expect("an open connection");
        let has_reply = self.0.fill_buf().is_ok();
        self.0.get_ref().set_nonblocking(false).expect("an open connection");
        has_reply
    }

    /// Stores the value 1 under each of these keys.
    pub(crate) fn fill(&mut self, keys: impl Iterator<Item = String>) {
        for keys in keys.collect::<Vec<_>>().chunks(10_000) {
            assert_eq!(self.query(&format!("MSET {} 1", keys.join(" 1 "))), "+OK");
        }
    }

    pub(crate) fn read(&mut self) -> io::Result<WireReply> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        let (kind, text) = line
            .strip_suffix(b"\r\n")
            .and_then(<[u8]>::split_first)
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        let (kind, text) = (char::from(*kind), String::from_utf8_lossy(text).into_owned());
        Ok(match (kind, text.parse::<usize>()) {
            ('$' | '=', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes)?;
                assert_eq!(bytes.split_off(length), b"\r\n", "a bulk string should end with CRLF");
                WireReply::Bulk(bytes)
            }
            ('*' | '~' | '>' | '%', Ok(count)) => WireReply::List(
                kind,
                (0..if kind == '%' { count * 2 } else { count })
                    .map(|_| self.read())
                    .collect::<Result<_, _>>()?,
            ),
            _ => WireReply::Line(kind, text),
        })
    }

    /// Reads the next reply or pushed message.
    pub(crate) fn next(&mut self) -> String {
        self.read().expect("a reply").to_string()
    }

    /// Reads everything until the server closes the connection.
    pub(crate) fn read_to_end(mut self) -> String {
        let mut bytes = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut bytes) {
            assert_eq!(
                error.kind(),
                io::ErrorKind::ConnectionReset,
                "the server did not close the connection"
            );
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn pipeline(&mut self, commands: &[CommandArgs]) -> io::Result<Vec<WireReply>> {
        self.send(&encode(commands))?;
        commands.iter().map(|_| self.read()).collect()
    }

    /// Sends a pipeline in pieces of this size. It waits for the replies to each piece's complete
    /// commands, so the server cannot receive two pieces together.
    pub(crate) fn pipeline_in_pieces(
        &mut self,
        commands: &[CommandArgs],
        bytes: usize,
    ) -> io::Result<Vec<WireReply>> {
        let mut sizes = commands.chunks(1).map(|command| encode(command).len()).peekable();
        let (mut replies, mut unanswered) = (Vec::new(), 0);
        for piece in encode(commands).chunks(bytes) {
            self.send(piece)?;
            unanswered += piece.len();
            while let Some(size) = sizes.next_if(|size| *size <= unanswered) {
                unanswered -= size;
                replies.push(self.read()?);
            }
        }
        Ok(replies)
    }

    pub(crate) fn call(&mut self, command: &[&[u8]]) -> WireReply {
        self.pipeline(&[command.iter().map(|word| word.to_vec()).collect()])
            .expect("a reply")
            .remove(0)
    }

    /// Sends commands separated by `; ` as one pipeline, and returns their replies separated the
    /// same way.
    pub(crate) fn query(&mut self, commands: &str) -> String {
        self.try_query(commands).expect("replies")
    }

    /// Like [`Self::query`], for a cluster node that may close the connection because it cannot serve.
    pub(crate) fn try_query(&mut self, commands: &str) -> io::Result<String> {
        let replies =
            self.pipeline(&commands.split("; ").map(split_command).collect::<Vec<_>>())?;
        Ok(replies.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        self.call(&[b"EVAL", script.as_bytes(), b"0"]).to_string()
    }
}

pub(crate) fn script(text: &str, keys: &[&str]) -> CommandArgs {
    ["EVAL", text, &keys.len().to_string()]
        .iter()
        .chain(keys)
        .map(|word| word.as_bytes().to_vec())
        .collect()
}

#[track_caller]
pub(crate) fn assert_starts_with(reply: &str, prefix: &str) {
    assert!(reply.starts_with(prefix), "{reply:?} does not start with {prefix:?}");
}
