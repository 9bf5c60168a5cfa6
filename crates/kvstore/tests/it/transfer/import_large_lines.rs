//! Tests that the destination's settings limit a line that is marked as large.

use super::redis_migration::import;
use crate::support::resp_client::start;

#[test]
fn marked_line_is_refused_at_the_limit_of_the_destination() {
    const VALUE: &str = r#""value":""#;
    const ELEMENT: &str = r#""append":{"type":"list","elements":[""#;
    const VALUE_LIMIT: &str = "limit of 6000000 bytes; raise its --max-value-bytes";
    const BODY_LIMIT: &str = "limit of 6100000 bytes; raise its --max-body-bytes";
    let (server, _dir) = start(&["--max-value-bytes", "6000000", "--max-body-bytes", "6100000"]);

    for (field, bytes, size, limit) in [
        (VALUE, 71_000_000, "more than 69554432 bytes of JSON", VALUE_LIMIT),
        (ELEMENT, 71_000_000, "more than 70154432 bytes of JSON", BODY_LIMIT),
        (VALUE, 17_000_000, "the value has 17000000 bytes", VALUE_LIMIT),
    ] {
        let data = "v".repeat(bytes);
        let line = format!(r#"{{"large":true,"key":"k",{field}{data}"}}"#);
        let input = format!("{line}\n{{\"key\":\"a\",\"value\":1}}\n");

        let (stdout, stderr) = import(&server, &["-", "--skip-invalid"], input.as_bytes(), 0);
        assert_eq!(stdout, "1 entry stored, 1 skipped\n");
        assert!(stderr.contains(size) && stderr.contains(limit), "{stderr}");
    }
}
