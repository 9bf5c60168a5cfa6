//! Qualifies the names of kvstore's tables, sequences and functions with their schema, so that a
//! statement does not depend on the session's `search_path`.

use std::borrow::Cow;

use tokio_postgres::{Client, Error};

/// The quoted name of the schema, or `None` to leave names unqualified.
#[derive(Debug, Clone, Default)]
pub(crate) struct SchemaQualifier(Option<String>);

impl SchemaQualifier {
    /// Finds the schema that contains the table `kv`.
    pub(crate) async fn find(client: &Client) -> Result<Self, Error> {
        let sql =
            "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'kv'::regclass";
        client.query_typed_one(sql, &[]).await?.try_get(0).map(Self)
    }

    /// Qualifies `kv` and every name that starts with `kv_`, also at the start of a string literal.
    /// A column reference such as `kv.key` is left unchanged, because it refers to a table that the
    /// statement already names.
    pub(crate) fn qualify(&self, sql: &'static str) -> Cow<'static, str> {
        let Some(schema) = &self.0 else { return sql.into() };

        let mut qualified = String::with_capacity(sql.len());
        for token in sql.split_inclusive(is_separator) {
            let name = token.trim_end_matches(is_separator);
            let is_own_object = name == "kv" || name.starts_with("kv_");
            let is_column_reference = token.ends_with('.');
            if is_own_object && !is_column_reference {
                let is_in_literal = qualified.ends_with('\'');
                if is_in_literal {
                    qualified += &schema.replace('\'', "''");
                } else {
                    qualified += schema;
                }
                qualified.push('.');
            }
            qualified += token;
        }

        qualified.into()
    }
}

pub(super) fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_object_names_are_qualified() {
        let schema = SchemaQualifier(Some("\"it's\"".into()));
        assert_eq!(
            schema.qualify("SELECT kv.key, nextval('kv_revision'), kvs, my_kv FROM kv_meta, kv"),
            "SELECT kv.key, nextval('\"it''s\".kv_revision'), kvs, my_kv FROM \"it's\".kv_meta, \
             \"it's\".kv"
        );
    }
}
