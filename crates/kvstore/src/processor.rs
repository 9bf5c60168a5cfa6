//! Checks that the processor has the instructions that RocksDB is compiled for. On Arm, RocksDB
//! detects them itself.

/// RocksDB's static constructors already use SSE 4, so a check in `main` would never be reached.
/// The number in the section's name places this function before them.
#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "only a link section can run code before C++ constructors")]
#[unsafe(link_section = ".init_array.00101")]
#[used]
static REQUIRE_SSE: extern "C" fn() = require_sse;

/// Returns a warning if the processor lacks PCLMUL, which only RocksDB's checksums use.
pub(crate) fn checksum_warning() -> Option<&'static str> {
    #[cfg(target_arch = "x86_64")]
    if !is_x86_feature_detected!("pclmulqdq") {
        return Some(
            "this processor lacks PCLMUL, so the embedded store may crash with an illegal \
             instruction; use a newer processor, or set the virtual machine's CPU type to `host`",
        );
    }
    None
}

#[cfg(target_arch = "x86_64")]
extern "C" fn require_sse() {
    if !is_x86_feature_detected!("sse4.2") {
        let message = b"error: this processor lacks SSE 4.2, which kvstore requires; use a newer \
            processor, or set the virtual machine's CPU type to `host`\n";
        // Ignore a write error, because there is nowhere to report it.
        let _ = rustix::io::write(rustix::stdio::stderr(), message);
        crate::exit::now(crate::exit::Exit::Error);
    }
}
