//! Tests which writes work on a nearly full disk, and that deleted data frees its space.

mod hidden_garbage;
mod levels;
mod reclaim;
mod redis_commands;
mod reserve;
