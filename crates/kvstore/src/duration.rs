//! Parses durations such as `90`, `90s`, `5m`, `12h`, `30d` and `1w`.

/// Returns a duration in seconds. A number without a unit means seconds.
pub(crate) fn parse_seconds(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, u64); 5] =
        [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400), ("w", 604_800)];

    let with_unit =
        UNITS.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, *seconds)));
    let (number, unit_seconds) = with_unit.unwrap_or((text, 1));

    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_seconds));
    seconds.ok_or_else(|| {
        "expected an integer number of seconds, or an integer with the unit s, m, h, d or w, such \
         as 5m"
            .into()
    })
}
