//! Redis's protocol: beside a real Redis, under bad input, with tokens, on each backend, through crashes, and with real clients.

mod access;
mod backends;
mod bad_input;
mod channels;
mod differential;
mod durability;
mod generator;
mod idle;
mod programs;
mod scripts;
mod shared_entries;
mod sizes;
mod wire;

pub(crate) use wire::{port, start};
