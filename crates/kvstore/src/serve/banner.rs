//! The startup banner, which shows the server's addresses, its data directory and an example
//! command.

use std::{fmt::Write as _, net::SocketAddr, path::Path};

use kvstore_objects::ArchiveLocation;

use crate::settings::local_client_address;

pub(crate) struct Banner<'a> {
    pub(crate) scheme: &'a str,
    pub(crate) address: SocketAddr,
    /// The address of the Redis protocol listener.
    pub(crate) redis: Option<SocketAddr>,
    pub(crate) data: &'a str,
    pub(crate) memory_mb: u64,
    pub(crate) archive: Option<&'a ArchiveLocation>,
    pub(crate) needs_token: bool,
    /// The path of the self-signed certificate that clients must trust, if the server uses one.
    pub(crate) self_signed_cert: Option<&'a Path>,
}

impl Banner<'_> {
    pub(crate) fn text(&self) -> String {
        let root = format!("{}://{}", self.scheme, local_client_address(self.address));
        let token =
            if self.needs_token { " -H \"Authorization: Bearer $KVSTORE_TOKEN\"" } else { "" };
        let certificate = self.self_signed_cert.map(quoted_absolute_path);
        let trust =
            certificate.as_ref().map(|file| format!(" --cacert {file}")).unwrap_or_default();

        let mut text = String::new();
        let _ = writeln!(text, "kvstore {} is serving", env!("CARGO_PKG_VERSION"));

        // Test fixtures read these two lines, so their text and order must not change.
        let _ = writeln!(text, "  API      {root}/kv-store/v1/");
        if let Some(address) = self.redis {
            let scheme = self.scheme.replace("http", "redis");
            let _ = writeln!(text, "  Redis    {scheme}://{}", local_client_address(address));
        }

        let _ = writeln!(text, "  browse   {root}/kv-store/admin/");
        let _ = writeln!(text, "  docs     {root}/   schema {root}/kv-store/schema/");
        let _ = writeln!(text, "  health   {root}/kv-store/v1/health/   metrics {root}/metrics");

        let _ = writeln!(text, "  data     {} (memory budget {} MiB)", self.data, self.memory_mb);
        if let Some(location) = self.archive {
            let _ = writeln!(text, "  archive  {location}");
        }

        if let Some(file) = &certificate {
            let _ = writeln!(text, "  trust    kvstore get hello --url {root} --ca-file {file}");
        }
        let _ = writeln!(
            text,
            "  try      curl{trust} -X PUT {root}/kv-store/v1/kv/hello/{token} -H 'Content-Type: \
             application/json' -d '{{\"value\": \"world\"}}'"
        );
        let _ = writeln!(text, "  stop     Ctrl-C");
        text
    }
}

fn quoted_absolute_path(file: &Path) -> String {
    let absolute = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    format!("'{}'", absolute.display())
}
