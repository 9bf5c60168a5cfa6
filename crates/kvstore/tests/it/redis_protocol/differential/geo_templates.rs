//! The templates for the geo commands and `LCS`. `generator.rs` explains their syntax.
//!
//! All positions are random, because Redis does not define the order of members at the same
//! distance. They are far from the poles and the date line, where an unsorted result can differ.

pub(super) const GEO_COMMANDS: &str = "GEOADD %geo &%place|GEOADD %geo &%place|\
    GEOADD %geo ?%geo_when ?%geo_when %place ?%place|ZREM %geo %m|ZMSCORE %geo &%m|ZCARD %geo|\
    GEOPOS %geo ?%m ?%m|GEOHASH %geo ?%m ?%m|GEODIST %geo %m %m ?%length_unit|\
    GEOSEARCH %geo %center %shape ?%geo_option ?%geo_option ?%geo_option|\
    GEOSEARCH %geo ?%geo_option %shape ?%geo_option %center|\
    GEOSEARCH %geo ?%center ?%center ?%shape ?%shape ?%geo_store|\
    GEOSEARCHSTORE found %geo %center %shape ?%geo_option|\
    GEOSEARCHSTORE distances %geo %center %shape STOREDIST ?%geo_option|\
    GEORADIUS %geo %position %length %length_unit ?%geo_option ?%geo_store ?%geo_option|\
    GEORADIUS_RO %geo %position %length %length_unit ?%geo_option ?%geo_option|\
    GEORADIUSBYMEMBER %geo %m %length %length_unit ?%geo_store ?%geo_option ?%geo_store|\
    GEORADIUSBYMEMBER_RO %geo %m %length %length_unit ?%geo_option ?%geo_store|\
    ZRANGE found 0 -1 WITHSCORES|ZRANGE distances 0 -1|ZCOUNT distances 0 %length|\
    SET %text %letters|APPEND %text %letters|LCS %lcs_key %lcs_key ?%lcs_option|\
    LCS %lcs_key %lcs_key IDX ?%lcs_option ?%lcs_option";

/// Returns the usual and the rare choices for a placeholder.
pub(super) fn choices(placeholder: &str) -> Option<(&'static str, &'static str)> {
    Some(match placeholder {
        "%geo" => ("places|places|places|found", "absent|text1"),
        "%place" => ("%longitude %latitude %m", "%position %m"),
        "%position" => ("%longitude %latitude", "181 0|0 -85.06|x 0|0 nan|inf 0"),
        "%geo_when" => ("NX|xx|CH", "GT|%position"),
        "%center" => ("FROMMEMBER %m|fromlonlat %position", "FROMLONLAT 1"),
        "%shape" => (
            "BYRADIUS %length %length_unit|bybox %length %length %length_unit",
            "BYRADIUS 1|BYBOX 1 1",
        ),
        "%length" => ("0.5|7|20|45|90|150|300", "0|-1|x"),
        "%length_unit" => ("km|km|KM|mi|mi|m|ft", "yd|km"),
        "%geo_option" => (
            "ASC|desc|WITHDIST|WITHHASH|WITHCOORD|COUNT 1|count 7|COUNT 5 ANY",
            "ANY|COUNT 0|COUNT x|COUNT|x",
        ),
        "%geo_store" => ("STORE found|storedist distances", "STORE found|STOREDIST distances"),

        "%text" => ("text1|text2", "text1"),
        "%lcs_key" => ("%text", "absent|places"),
        "%lcs_option" => (
            "LEN|idx|WITHMATCHLEN|MINMATCHLEN 2|minmatchlen 4",
            "MINMATCHLEN -1|MINMATCHLEN x|MINMATCHLEN|x",
        ),
        _ => return None,
    })
}
