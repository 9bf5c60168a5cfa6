//! Runs chromedriver, which ends together with its browsers when the test process exits.

use std::{net::TcpStream, path::PathBuf};

use anyhow::Result;

use crate::{
    ports::free_port,
    programs::find_program,
    supervisor::SupervisedServer,
    wait::{WAIT_TIMEOUT, wait_until},
};

/// A running WebDriver server.
#[derive(Debug)]
pub struct Chromedriver {
    pub address: String,
    /// A temporary directory, which is also the home directory of the browsers.
    pub dir: PathBuf,
    _server: SupervisedServer,
}

impl Chromedriver {
    /// Starts the server on a free port.
    ///
    /// # Errors
    /// Returns an error if it is not installed or fails to start.
    pub fn start() -> Result<Self> {
        let (program, port) = (find_program("chromedriver")?, free_port()?);
        let dir = tempfile::Builder::new().prefix("kvstore-chromium-").tempdir()?.keep();
        let (home, port_flag) = (format!("HOME={}", dir.display()), format!("--port={port}"));
        // On SIGALRM, `timeout` kills its whole process group.
        let command =
            ["timeout", "-s", "KILL", "1d", "env", &home, &program.to_string_lossy(), &port_flag]
                .map(String::from);
        let _server = SupervisedServer::start(&command, "ALRM", &dir, &dir.join("log"))?;
        let address = format!("127.0.0.1:{port}");
        wait_until("chromedriver to listen", WAIT_TIMEOUT, || {
            Ok(TcpStream::connect(&address).is_ok())
        })?;
        Ok(Self { address, dir, _server })
    }
}
