//! Tests that the proxy injects the requested faults, and that the test servers start, survive
//! restarts and leave nothing behind.

mod processes;
mod proxy;
mod servers;
