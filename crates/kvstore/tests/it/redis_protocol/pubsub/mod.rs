//! Tests publish/subscribe.

mod channels;
mod messages;
mod postgres;
mod stored_keys;
mod subscribing;
