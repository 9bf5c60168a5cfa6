//! The baselines that kvstore is compared with: Redis, etcd, and a static HTTP route. Each runs in
//! a separate process.

pub(crate) mod bare_route;
pub(crate) mod etcd;
pub(crate) mod redis;
