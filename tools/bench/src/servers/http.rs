//! Sends the HTTP requests that are not measured. With HTTP/1.0, a body ends with its connection
//! and needs no decoding.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::load::{BASE, connect};

pub(crate) fn get(port: u16, path: &str) -> Result<String> {
    Ok(std::io::read_to_string(send(port, &format!("GET {path}"), "*/*", "")?)?)
}

pub(crate) fn post(port: u16, path: &str, body: &str) -> Result<Value> {
    Ok(serde_json::from_reader(send(port, &format!("POST {path}"), "*/*", body)?)?)
}

/// Returns the server-sent events of the change feed.
pub(crate) fn watch(port: u16, prefix: &str) -> Result<BufReader<TcpStream>> {
    send(port, &format!("GET {BASE}/changes/?prefix={prefix}"), "text/event-stream", "")
}

fn send(port: u16, request: &str, accept: &str, body: &str) -> Result<BufReader<TcpStream>> {
    let mut stream = BufReader::new(connect(port)?);
    let headers = format!("Host: 127.0.0.1\r\nAccept: {accept}\r\nContent-Length: {}", body.len());
    stream
        .get_mut()
        .write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    ensure!(head.split(' ').nth(1) == Some("200"), "{request} failed: {head}");
    Ok(stream)
}
