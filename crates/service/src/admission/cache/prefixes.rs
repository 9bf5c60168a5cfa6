//! Checks that a cache prefix covers only ordinary keys of one Redis database.

use kvstore_storage::PART_PREFIX;
use kvstore_structures::messages;
use kvstore_types::{
    limits::REDIS_DATABASES,
    redis_names::{KEPT_CHARS, database_prefix},
};

/// # Errors
/// Returns the reason why the keys with this prefix must not be a cache. The reason continues a
/// sentence that starts with the prefix.
pub fn check_cache_prefix(prefix: &str) -> Result<(), String> {
    if prefix.is_empty() {
        return Err("would make every key evictable; use a prefix such as cache: or db1:".into());
    }
    if prefix.ends_with('*') {
        return Err("is a pattern; remove the *, because a prefix is plain text".into());
    }
    if prefix.chars().count() > KEPT_CHARS {
        return Err(format!("has more than {KEPT_CHARS} characters; use a shorter prefix"));
    }

    for internal in [messages::PREFIX, PART_PREFIX] {
        if internal.starts_with(prefix) || prefix.starts_with(internal) {
            return Err(format!("covers the internal keys under {internal:?}; use another prefix"));
        }
    }
    check_database(prefix)
}

fn check_database(prefix: &str) -> Result<(), String> {
    let mut databases = (1..REDIS_DATABASES).filter_map(database_prefix);
    if let Some(database) = databases.clone().find(|whole| whole.starts_with(prefix))
        && database != prefix
    {
        return Err(format!(
            "spans several Redis databases; to make one database a cache, include the colon, as in \
             {database}"
        ));
    }

    // Such a prefix would only cover some keys of database 0, which cannot be what the operator meant.
    let number = prefix.strip_prefix("db").and_then(|rest| rest.split_once(':'));
    let names_database = number.is_some_and(|(number, _)| number.parse::<u64>().is_ok());
    if names_database && !databases.any(|database| prefix.starts_with(database)) {
        return Err(format!(
            "is not a database from db1: to db{}:; the keys of database 0 have no such prefix, so \
             use the beginning of their names, such as cache:",
            REDIS_DATABASES - 1
        ));
    }
    Ok(())
}
