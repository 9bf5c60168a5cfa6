//! Translates the items of other programs, which are recognized by their fields: Cloudflare's
//! `kv bulk put`, Consul, redis-dump, and Deno's kv-utils.

mod cloudflare;
mod consul;
mod deno;
pub(super) mod etcd_and_consul;
mod item;
mod redis_dump;
mod translated;

use kvstore_types::json_error;

use self::{cloudflare::CloudflareItem, deno::DenoItem, redis_dump::RedisDumpItem};
pub(super) use self::{
    consul::ConsulItem,
    redis_dump::decode_dumped_base64,
    translated::{TranslateError, TranslatedItem},
};
use crate::json::RawFields;

/// Translates another program's item to a kvstore item. Returns `None` if it resembles none.
pub(super) fn translate(text: &str) -> Option<Result<TranslatedItem, TranslateError>> {
    if let Ok(item) = serde_json::from_str::<DenoItem<'_>>(text) {
        return Some(item.translate());
    }
    if let Ok(item) = serde_json::from_str::<RedisDumpItem<'_>>(text) {
        return Some(item.translate());
    }
    if let Some(item) = ConsulItem::recognize(text) {
        return Some(Ok(item.translate()));
    }
    if let Ok(item) = serde_json::from_str::<CloudflareItem<'_>>(text) {
        return Some(item.translate());
    }

    invalid_field(text).map(|reason| Err(TranslateError::Invalid(reason)))
}

/// Explains why an item with the fields of another program does not match that program's format.
/// A field name that is typical of one program selects the format, whose parser supplies the error.
fn invalid_field(text: &str) -> Option<String> {
    let fields = RawFields::parse(text).filter(|fields| fields.get("key").is_some())?;

    let (program, error) = fields.0.iter().find_map(|(name, _)| match name.as_str() {
        "flags" => Some(("Consul", serde_json::from_str::<ConsulItem>(text).err()?)),
        "versionstamp" => Some(("Deno KV", serde_json::from_str::<DenoItem<'_>>(text).err()?)),
        "db" => Some(("redis-dump", serde_json::from_str::<RedisDumpItem<'_>>(text).err()?)),
        "expiration" | "expiration_ttl" | "base64" | "metadata" => {
            Some(("Cloudflare", serde_json::from_str::<CloudflareItem<'_>>(text).err()?))
        }
        _ => None,
    })?;

    Some(format!("it resembles an entry from {program}, but is invalid: {}", json_error(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_other_programs_are_translated() {
        for (text, item) in [
            (
                r#"{"key":"a","value":"MQ==","base64":true,"expiration_ttl":60}"#,
                r#"{"encoding":"base64","key":"a","ttl":60,"value":"MQ=="}"#,
            ),
            (
                r#"{"key":"a","value":"1","expiration":1795381200}"#,
                r#"{"expires_at":"2026-11-22T21:00:00Z","key":"a","value":"1"}"#,
            ),
            (
                r#"{"key":"app/","flags":0,"value":""}"#,
                r#"{"encoding":"base64","key":"app/","value":""}"#,
            ),
            (
                concat!(
                    r#"{"key":[{"type":"string","value":"users"},{"type":"number","value":7}],"versionstamp":"06","value":{"type":"object","#,
                    r#""value":{"a":{"type":"number","value":1.10},"b":{"type":"Array","value":[{"type":"null","value":null}]}}}}"#
                ),
                r#"{"key":"users/7","value":{"a":1.10,"b":[null]}}"#,
            ),
        ] {
            assert_eq!(
                translate(text).expect("a known format").map(|translated| translated.item),
                Ok(item.to_owned()),
                "{text}"
            );
        }
        assert!(
            translate(r#"{"key":"a","value":"1","expiration":1,"metadata":{"a":1}}"#)
                .expect("a known format")
                .is_ok_and(|item| !item.losses.is_empty())
        );
        let undefined = r#"{"key":[{"type":"string","value":"a"}],"value":{"type":"undefined"}}"#;
        assert!(matches!(translate(undefined), Some(Err(TranslateError::Unsupported(_)))));
        assert!(translate(r#"{"key":"a","value":"1","tll":5}"#).is_none());
    }
}
