//! Maps a request's method and path to an operation, using the route table in `operation.rs`.

use http::{Method, Request, Uri};

use crate::{
    operation::{ELEMENTS, KV, MEMBERS, Operation, ROUTES, TOKENS},
    request::query,
    static_files::{self, ASSETS_PATH},
};

const VALUE: &str = "/kv-store/v1/kv/{key}/";
const BATCH: &str = "/kv-store/v1/kv/batch/";
const COLLECTION: &str = "/kv-store/v1/elements/{key}/";
const MEMBER: &str = "/kv-store/v1/cluster/members/{id}/";
const TOKEN: &str = "/kv-store/v1/tokens/{name}/";
const ASSET: &str = "/kv-store/assets/{file}";

pub(crate) const REDIS_HINT: &str = "POST a Redis command as a JSON array to /kv-store/v1/redis, \
    which is also the path for an Upstash client's URL. To subscribe, use the Redis port.";

/// The reason why a request matches no route.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    /// The path does not exist.
    Path,
    /// The path does not support the method. Contains the value for the `Allow` header.
    Method(String),
}

/// Returns the operation for a request. A request to `/kv/` that has `?key=` maps to the single-key
/// operation.
pub(crate) fn operation(method: &Method, uri: &Uri) -> Result<Operation, NoRoute> {
    let path = route_template(method, uri.path()).ok_or(NoRoute::Path)?;
    let found = ROUTES.iter().find(|route| route.path == path && route.method == *method);

    let Some(route) = found else {
        return Err(NoRoute::Method(allowed_methods(path, uri.path())));
    };

    let single_key_operation = match route.operation {
        Operation::ReadRange => Operation::ReadValue,
        Operation::HeadRange => Operation::HeadValue,
        Operation::DeleteRange => Operation::DeleteValue,
        other => return Ok(other),
    };
    Ok(if query::has_key_parameter(uri.query()) { single_key_operation } else { route.operation })
}

/// Returns whether a request that matches no route was probably meant for the Redis endpoints.
pub(crate) fn is_meant_for_redis<B>(request: &Request<B>) -> bool {
    let segments = request.uri().path().split('/');
    let mut segments = segments.filter(|segment| !matches!(*segment, "" | "kv-store" | "v1"));
    let first_segment = segments.clone().next();
    let has_redis_path = match first_segment {
        // An Upstash client posts a command to its base URL, which here lacks `/redis`.
        None => request.method() == Method::POST,
        // Upstash also accepts a command in the path, such as `/get/<key>`.
        Some("redis" | "get" | "set") => true,
        Some(_) => matches!(segments.next_back(), Some("redis" | "pipeline" | "multi-exec")),
    };

    has_redis_path || request.headers().keys().any(|name| name.as_str().starts_with("upstash-"))
}

/// Returns a hint for an unknown path. The hint names the path that the client probably meant.
pub(crate) fn hint(path: &str) -> &'static str {
    match path.trim_matches('/').trim_start_matches("kv-store/").trim_start_matches("v1/") {
        "health" | "healthz" | "healthcheck" | "live" | "livez" | "ping" | "ready" | "readyz"
        | "status" => {
            "Use /readyz for readiness, /livez for liveness, or /kv-store/v1/health/ for details."
        }
        "admin" => "The data browser is at /kv-store/admin/.",
        "docs" | "openapi.json" | "redoc" | "schema" | "swagger" => {
            "The API documentation is at /kv-store/docs/, and its OpenAPI document is at \
             /kv-store/schema/."
        }
        _ => "Keys are at /kv-store/v1/kv/<key>/.",
    }
}

/// Returns the route template that matches `path`. `/kv/batch/` is the batch endpoint only for
/// POST, so `batch` remains a valid key.
fn route_template(method: &Method, path: &str) -> Option<&'static str> {
    if let Some(rest) = path.strip_prefix(KV) {
        return Some(match rest {
            "" => KV,
            "batch" | "batch/" if method == Method::POST => BATCH,
            _ => VALUE,
        });
    }

    if path.strip_prefix(ELEMENTS).is_some_and(|key| !key.is_empty()) {
        return Some(COLLECTION);
    }

    let path = path.strip_suffix('/').unwrap_or(path);
    if is_one_segment_below(path, MEMBERS) {
        return Some(MEMBER);
    }
    if is_one_segment_below(path, TOKENS) {
        return Some(TOKEN);
    }
    if path.strip_prefix(ASSETS_PATH).is_some_and(|name| static_files::find(name).is_some()) {
        return Some(ASSET);
    }

    let mut fixed_paths =
        ROUTES.iter().map(|route| route.path).filter(|template| !template.contains('{'));
    fixed_paths.find(|fixed| fixed.strip_suffix('/').unwrap_or(fixed) == path)
}

/// Returns whether `path` consists of `prefix` and exactly one more segment.
fn is_one_segment_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|segment| !segment.is_empty() && !segment.contains('/'))
}

/// Returns the value of the `Allow` header. `/kv/batch/` allows the methods of both the key `batch`
/// and the batch endpoint.
fn allowed_methods(template: &str, path: &str) -> String {
    let is_batch = matches!(path.strip_prefix(KV), Some("batch" | "batch/"));
    let routes =
        ROUTES.iter().filter(|route| route.path == template || (is_batch && route.path == BATCH));
    routes.map(|route| route.method.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route_of(method: Method, uri: &'static str) -> Result<Operation, NoRoute> {
        operation(&method, &Uri::from_static(uri))
    }

    #[test]
    fn batch_path_is_a_key_unless_the_method_is_post() {
        assert_eq!(route_of(Method::POST, "/kv-store/v1/kv/batch/"), Ok(Operation::Batch));
        assert_eq!(route_of(Method::POST, "/kv-store/v1/kv/batch"), Ok(Operation::Batch));
        assert_eq!(route_of(Method::PUT, "/kv-store/v1/kv/batch/"), Ok(Operation::PutValue));
        assert_eq!(route_of(Method::GET, "/kv-store/v1/kv/batch"), Ok(Operation::ReadValue));
        assert_eq!(
            route_of(Method::OPTIONS, "/kv-store/v1/kv/batch/"),
            Err(NoRoute::Method("GET, PUT, PATCH, HEAD, DELETE, POST".into()))
        );
        assert_eq!(
            route_of(Method::POST, "/kv-store/v1/kv/a/"),
            Err(NoRoute::Method("GET, PUT, PATCH, HEAD, DELETE".into()))
        );
    }

    /// A monitor that probes with HEAD would otherwise report an outage (RFC 9110, 9.1).
    #[test]
    fn every_get_route_supports_head() {
        for route in ROUTES.iter().filter(|route| route.method == Method::GET) {
            assert!(
                ROUTES.iter().any(|other| other.path == route.path && other.method == Method::HEAD),
                "HEAD {}",
                route.path
            );
        }
    }

    #[test]
    fn key_parameter_selects_the_single_key_operation() {
        assert_eq!(route_of(Method::GET, "/kv-store/v1/kv/?limit=1"), Ok(Operation::ReadRange));
        assert_eq!(
            route_of(Method::GET, "/kv-store/v1/kv/?raw=true&key="),
            Ok(Operation::ReadValue)
        );
        assert_eq!(route_of(Method::HEAD, "/kv-store/v1/kv?key=a"), Ok(Operation::HeadValue));
        assert_eq!(route_of(Method::DELETE, "/kv-store/v1/kv?key=a"), Ok(Operation::DeleteValue));
        assert_eq!(
            route_of(Method::DELETE, "/kv-store/v1/kv/?prefix=a"),
            Ok(Operation::DeleteRange)
        );
    }
}
