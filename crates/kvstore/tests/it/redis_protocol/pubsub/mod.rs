//! Tests publish/subscribe.

mod channels;
mod messages;
mod patterns;
mod postgres;
mod postgres_clients;
mod stored_keys;
mod subscribing;
