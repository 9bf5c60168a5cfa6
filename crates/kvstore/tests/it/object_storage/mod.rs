//! The archive in object storage: the real server and its verbs against moto, behind a proxy that counts requests and makes them fail.

mod bucket;
mod kubernetes;
mod messages;
mod outages;
mod providers;
mod requests;
