//! Tests the conversion of lines to batch items.

use super::*;

const NOW: Timestamp = Timestamp::from_micros(1_795_381_200_000_000);

fn item(line: &str) -> Result<String, ImportLineError> {
    let mut out = Vec::new();
    ImportLine::parse(line.as_bytes(), Lines::Puts(NOW))?.write_to(&mut out);
    Ok(String::from_utf8(out).expect("JSON is UTF-8"))
}

#[test]
fn line_is_converted_without_reencoding_its_value() {
    let plain = r#"{"key":"k","value":"/w==","encoding":"base64","ttl":60}"#;
    assert_eq!(item(plain).as_deref(), Ok(plain));
    let listed = r#" {"version":1, "key":"k\u00e9", "value":"a\nb", "revision":2,"created_at":"x","updated_at":"y"}"#;
    assert_eq!(
        item(listed).as_deref(),
        Ok(r#"{"key":"k\u00e9","value":"a\nb"}"#),
        "metadata that the server assigns should be omitted"
    );
    let document = r#"{"key":"k","value":{"a":1.10},"content_type":"application/json"}"#;
    assert_eq!(item(document).as_deref(), Ok(document));
    let parsed = ImportLine::parse(listed.as_bytes(), Lines::Puts(NOW)).expect("an item");
    assert_eq!(parsed.key.as_str(), "ké");
}

#[test]
fn expiry_time_is_kept_unless_it_exceeds_the_maximum() {
    let expiring = |at: &str| format!(r#"{{"key":"k","value":"v","expires_at":"{at}"}}"#);
    assert_eq!(
        item(&expiring("2026-11-22T21:01:00.000001Z")).as_deref(),
        Ok(r#"{"key":"k","value":"v","expires_at":"2026-11-22T21:01:00.000001Z"}"#)
    );
    let expired = expiring("2026-11-22T21:00:00Z");
    assert!(ImportLine::parse(expired.as_bytes(), Lines::Puts(NOW)).expect("an item").has_expired);
    let (late, longest) = (expiring("9999-11-22T21:00:00Z"), expiring("9999-01-01T00:00:00Z"));
    assert_eq!(item(&late).as_deref(), Ok(&*longest), "the time should be capped at the maximum");
    assert!(ImportLine::parse(late.as_bytes(), Lines::Puts(NOW)).expect("an item").expires_earlier);
    assert!(
        !ImportLine::parse(longest.as_bytes(), Lines::Puts(NOW)).expect("an item").expires_earlier
    );
    assert!(item(&expiring("tomorrow")).is_err());
}

#[test]
fn ttl_accepts_spreadsheet_number_formats() {
    for (written, seconds) in [
        ("3600", 3600),
        ("3600.0", 3600),
        ("\"3600\"", 3600),
        ("\" 3600.00 \"", 3600),
        ("3.6e3", 3600),
        ("1e99", 0),
    ] {
        let parsed = item(&format!(r#"{{"key":"k","value":"v","ttl":{written}}}"#));
        let expected = format!(r#"{{"key":"k","value":"v","ttl":{seconds}}}"#);
        assert_eq!(parsed.ok(), (seconds > 0).then_some(expected), "{written}");
    }
}

#[test]
fn entry_is_restored_unchanged_or_rejected() {
    let complete = r#"{"key":"k","value":"v","version":1,"revision":2,"created_at":"2026-11-22T21:00:00.000000Z","updated_at":"2026-11-22T21:00:00.000001Z"}"#;
    let mut out = Vec::new();
    ImportLine::parse(complete.as_bytes(), Lines::Entries).expect("an entry").write_to(&mut out);
    assert_eq!(out, complete.as_bytes());
    for (part, replacement) in [
        ("\"version\":1,", ""),
        ("\"revision\":2,", "\"revision\":2.5,"),
        ("created_at", "createdat"),
        ("2026-11-22T21:00:00.000001Z", "y"),
    ] {
        let invalid = complete.replace(part, replacement);
        assert!(
            ImportLine::parse(invalid.as_bytes(), Lines::Entries).is_err(),
            "{invalid} was accepted"
        );
    }
}

#[test]
fn unknown_fields_are_ignored_only_in_lines_with_a_revision() {
    let current_line = r#"{"key":"k","value":null,"version":1,"revision":2,"created_at":"2026-11-22T21:00:00Z","updated_at":"2026-11-22T21:00:00Z"}"#;
    let line_from_newer_version =
        current_line.replace(r#""version""#, r#""owner":{"revision":[1]},"version""#);
    for (lines, expected) in
        [(Lines::Entries, current_line), (Lines::Puts(NOW), r#"{"key":"k","value":null}"#)]
    {
        for (line, unknown_field) in
            [(current_line, None), (&line_from_newer_version, Some("owner"))]
        {
            let (parsed, mut out) =
                (ImportLine::parse(line.as_bytes(), lines).expect(line), Vec::new());
            parsed.write_to(&mut out);
            assert_eq!(
                (&*String::from_utf8_lossy(&out), parsed.unknown_field.as_deref()),
                (expected, unknown_field)
            );
        }
    }
    for replacement in ["", r#""revision":null,"#] {
        let line = line_from_newer_version.replace(r#""revision":2,"#, replacement);
        let parsed = ImportLine::parse(line.as_bytes(), Lines::Puts(NOW)).expect(&line);
        assert_eq!((parsed.unknown_field.as_deref(), parsed.is_exported), (Some("owner"), false));
    }
}

#[test]
fn invalid_line_is_rejected_with_a_reason() {
    for (line, reason) in [
        ("", "EOF"),
        ("{}", "key"),
        ("[]", "item"),
        (r#"{"key":"","value":"v"}"#, "empty"),
        (r#"{"key":"k"}"#, "value"),
        (r#"{"key":1,"value":"v"}"#, "string"),
        (r#"{"key":"k","value":1,"encoding":"base64"}"#, "string"),
        (r#"{"key":"k","value":"v","ttl":0}"#, "ttl"),
        (r#"{"key":"k","value":"v","ttl":1.5}"#, "ttl must be an integer; got 1.5"),
        (r#"{"key":"k","value":"v","ttl":"soon"}"#, "ttl must be an integer; got \"soon\""),
        ("5", "it must be a JSON object"),
        (r#"{"key":"k","valeu":"v"}"#, "unknown field `valeu`"),
        (r#"{"key":"k","value":"v","value":"w"}"#, "duplicate field `value`"),
        (r#"{"key":"k","value":"v","ttl":1,"ttl":2}"#, "duplicate field `ttl`"),
        (r#"{"key":"k","value":"v"} x"#, "trailing"),
        (r#"{"key":"k","value":"v","encoding":"hex"}"#, "hex"),
        (r#"{"key":"k","value":"%%","encoding":"base64"}"#, "base64"),
        (r#"{"key":"k","value":"\ud800"}"#, "hex escape"),
        (r#"{"key":"k","value":"v","ttl":1,"expires_at":"2026-11-22T21:01:00Z"}"#, "both"),
    ] {
        let error = item(line).expect_err(line).to_string();
        assert!(error.contains(reason), "{line} failed with {error}");
    }
    let error = ImportLine::parse(b"{\"key\":\"k\",\"value\":\"\xff\"}", Lines::Puts(NOW))
        .expect_err("bad bytes")
        .to_string();
    assert!(error.contains("not valid UTF-8 at byte 21"), "{error}");
}
