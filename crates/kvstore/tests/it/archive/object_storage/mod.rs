//! Tests archiving to object storage. The real server and commands run against moto (an S3
//! emulator), through a proxy that counts requests and injects failures.

mod bucket;
mod kubernetes;
mod messages;
mod outages;
mod providers;
mod requests;
