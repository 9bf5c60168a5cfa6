//! Checks that this version of kvstore can run on the schema in the database.

use kvstore_postgres::DatabaseFacts;

use crate::{commands::doctor::diagnosis::Diagnosis, settings::MigrateSetting};

const TABLES: &str = "tables";
/// The schema version of a database without the tables.
const NO_SCHEMA: i32 = 0;
/// The schema version that added the functions of the change feed.
const FIRST_SCHEMA_WITH_FUNCTIONS: i32 = 4;

/// Checks the database's schema version. A node runs only on `schema_supported`, so an older
/// schema must be migrated first.
pub(super) fn diagnose_tables(facts: &DatabaseFacts, migrate: MigrateSetting) -> Diagnosis {
    let found = match &facts.schema {
        Ok(found) => *found,
        Err(error) => {
            let detail = format!("cannot read the schema version: {error}");
            return Diagnosis::problem(TABLES, detail, "grant the role privileges on the tables");
        }
    };
    if found >= FIRST_SCHEMA_WITH_FUNCTIONS && !facts.has_functions {
        return Diagnosis::problem(
            TABLES,
            "the schema's functions are missing, which happens after `pg_dump -t`",
            "run `kvstore migrate`, which creates them again",
        );
    }

    let supported = facts.schema_supported;
    if found == supported {
        return Diagnosis::ok(TABLES, format!("schema {found} is up to date"));
    }
    if found > supported {
        let detail = format!("found schema {found}, but this version supports up to {supported}");
        return Diagnosis::problem(TABLES, detail, "use a newer kvstore");
    }

    let detail = if found == NO_SCHEMA {
        "the tables do not exist yet".to_owned()
    } else {
        format!("found schema {found}, but this version needs {supported}")
    };
    pending_migration(detail, facts, migrate)
}

/// Checks whether the server can migrate a missing or outdated schema, which `detail` describes.
fn pending_migration(detail: String, facts: &DatabaseFacts, migrate: MigrateSetting) -> Diagnosis {
    match migrate {
        MigrateSetting::Check => Diagnosis::problem(
            TABLES,
            detail,
            "run `kvstore migrate`, because --migrate check disables migration at startup",
        ),
        MigrateSetting::Run if facts.may_create => {
            Diagnosis::ok(TABLES, format!("{detail}; the server migrates at startup"))
        }
        MigrateSetting::Run => Diagnosis::problem(
            TABLES,
            format!("{detail}, and the role cannot create tables"),
            "let a role that may create tables run `kvstore migrate`, or grant CREATE on the \
             schema",
        ),
    }
}
