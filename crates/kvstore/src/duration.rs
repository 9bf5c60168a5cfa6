//! Spans of time as people write them: `90`, `90s`, `5m`, `12h`, `30d`, `1w`.

/// The seconds of a span; without a unit it is in seconds.
pub(crate) fn parse_seconds(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, u64); 5] =
        [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400), ("w", 604_800)];
    let unit = UNITS.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, *seconds)));
    let (number, unit) = unit.unwrap_or((text, 1));
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    seconds.ok_or_else(|| {
        "a time is a whole number of seconds, or one with s, m, h, d or w behind it, such as 5m"
            .into()
    })
}
