//! Templates of `SORT`, in the syntax that `generator.rs` describes.
//!
//! The elements are short words, most of them numbers. `w:WORD` is a string and `o:WORD` is usually a
//! hash. The templates avoid the cases in which Redis's order is unspecified or depends on its locale:
//! an unsorted set, equal weights with `ALPHA`, and text other than digits and lowercase letters.

pub(super) const SORTS: &str = "RPUSH sl &%word|SADD ss &%word|ZADD sz %near %word %near %word|\
    LTRIM sl %count -9|SREM ss &%word|ZREM sz %word|DEL %sortable|\
    SET %weight_key %weight|SET %weight_key %weight|DEL %weight_key %object_key|\
    HSET %object_key n %weight|HSET %object_key n %weight padding %long|HDEL %object_key n|\
    SET %object_key 1|HSET %object_key n 1 padding %long more %long|\
    %sort %sortable ?%sort_option ?%sort_option ?%sort_option|\
    %sort %sortable ALPHA ?%sort_option ?%sort_option|\
    %sort %sortable BY %weights ?%sort_option ?%sort_option ?%sort_option|\
    %sort %ordered BY nosort ?%sort_option ?%sort_option ?%sort_option|\
    SORT %sortable BY %weights ?%sort_option STORE %destination|\
    SORT %sortable BY # ?%sort_option ?%sort_option STORE %destination|\
    SORT %ordered BY nosort BY w:* ?%sort_option|LRANGE sorted 0 -1|TYPE sorted";

/// Returns the usual and the rare choices for a placeholder.
pub(super) fn choices(placeholder: &str) -> Option<(&'static str, &'static str)> {
    Some(match placeholder {
        "%sort" => ("SORT|SORT_RO", "SORT"),
        "%ordered" => ("sl|sz", "absent"),
        "%sortable" => ("sl|ss|sz", "absent|w:1|o:1"),
        "%destination" => ("sorted", "o:2|x STORE sorted"),
        "%word" => ("1|2|3|4|10|01|20|100|1e1|7|8|9|11|12|13", "inf|5"),
        "%weight_key" => ("w:1|w:2|w:3|w:4|w:10|w:01", "w:inf"),
        "%object_key" => ("o:1|o:2|o:3|o:4|o:10", "o:inf"),
        "%weight" => ("%near|%near|2.5|-inf|1e2", "%v"),
        "%weights" => ("w:*|o:*->n", "o:*|w:*->n|o:*->|*"),
        "%sort_option" => (
            "ASC|desc|DESC|LIMIT %near %near|limit %near %far|GET #|GET %weights|get %weights",
            "GET constant|LIMIT 1 x|LIMIT 9223372036854775807 1|LIMIT 1 9223372036854775807|x",
        ),
        _ => return None,
    })
}
