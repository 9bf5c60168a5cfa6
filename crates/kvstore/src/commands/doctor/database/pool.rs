//! Checks that the database allows as many connections as this node's pool may open.

use kvstore_postgres::DatabaseFacts;

use crate::commands::doctor::diagnosis::Diagnosis;

const POOL: &str = "pool";

pub(super) fn diagnose_pool(facts: &DatabaseFacts, connections: usize) -> Diagnosis {
    let wanted = i64::try_from(connections).unwrap_or(i64::MAX);
    let server_limit = facts.connections_max - facts.connections_reserved;

    // The role can have its own limit, which only matters if it is below the server's limit.
    if let Some(limit) = facts.role_connections_max
        && limit < server_limit
    {
        let role = &facts.role;
        let used = facts.role_connections_used;
        let detail = format!(
            "this node opens up to {wanted} of the {limit} connections that the role {role} may \
             have, of which {used} are used"
        );
        let raise = format!("raise the limit of the role (ALTER ROLE {role} CONNECTION LIMIT ...)");
        return evaluate_pool(wanted, limit, limit - used, detail, &raise);
    }

    let detail = format!(
        "this node opens up to {wanted} of {} connections, of which {} are used and {} reserved \
         for superusers",
        facts.connections_max, facts.connections_used, facts.connections_reserved
    );
    let free = server_limit - facts.connections_used;
    evaluate_pool(wanted, server_limit, free, detail, "raise max_connections")
}

/// Compares this node's pool size, `wanted`, with the database's connection `limit` and the `free`
/// part of that limit. Exceeding `free` is only a warning, because this node may already be running
/// and hold some of the used connections.
fn evaluate_pool(
    wanted: i64,
    limit: i64,
    free: i64,
    detail: String,
    how_to_raise: &str,
) -> Diagnosis {
    if wanted > limit {
        Diagnosis::problem(POOL, detail, format!("lower --database-connections, or {how_to_raise}"))
    } else if wanted > free {
        let advice = format!(
            "lower --database-connections, or {how_to_raise}, unless this node holds those \
             connections; each node has a separate pool"
        );
        Diagnosis::warning(POOL, detail, advice)
    } else {
        Diagnosis::ok(POOL, detail)
    }
}
