//! Tests publish/subscribe.

mod channels;
mod messages;
mod postgres;
mod subscribing;
