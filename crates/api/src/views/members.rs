//! `/cluster/members/` and `/cluster/leader/` manage cluster membership and leadership.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::{MemberStatus, MembershipChange, Permission, StoreError};
use serde::{Deserialize, Serialize};

use super::json_documents::{json_body, json_response};
use crate::{
    operation::MEMBERS,
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::query::Query,
    response::{Response, headers},
    state::RequestContext,
};

const INVALID_ID: &str = "a node ID must be 16 hexadecimal digits, as listed by GET \
    /kv-store/v1/cluster/members/";

/// The members of a cluster.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Members {
    /// All nodes of the cluster, including learners.
    members: Vec<ClusterMember>,
    /// Whether the responding node is in contact with a leader and a majority of the nodes.
    has_leader: bool,
    /// The number of additional nodes that can fail before writes become unavailable.
    nodes_to_spare: usize,
    /// A description of a problem that affects the whole cluster. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'static str>,
}

/// A cluster member.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ClusterMember {
    /// The node's unique ID. A replacement node has a different ID.
    #[cfg_attr(test, schema(example = "5ed9ed7b57ffa1c8"))]
    id: String,
    /// The URL at which the other nodes reach this member.
    #[cfg_attr(test, schema(example = "http://n1:8000"))]
    url: String,
    /// `leader`, `follower`, or `learner`. A learner is still receiving data and cannot vote.
    #[cfg_attr(test, schema(example = "leader"))]
    role: &'static str,
    /// The number of log entries that the node has not applied yet, or null if unknown.
    lag: Option<u64>,
    /// The time since the node last responded in milliseconds, or null if it has never responded.
    last_contact_ms: Option<u64>,
    /// Whether the responding node can reach this member.
    reachable: bool,
    /// A description of the node's problem and how to fix it. Omitted if there is no problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl From<MemberStatus> for ClusterMember {
    fn from(node: MemberStatus) -> Self {
        Self {
            reachable: node.is_reachable(),
            problem: node.problem,
            id: format!("{:016x}", node.id),
            url: node.url,
            role: node.role.as_str(),
            lag: node.lag,
            last_contact_ms: node
                .last_contact
                .map(|last| u64::try_from(last.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

/// A node to add to the cluster.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NewMember {
    /// The URL at which the other nodes can reach the node. A new node must have no data and must
    /// use the same `KVSTORE_CLUSTER_SECRET`. If the node is already a member, its address is
    /// updated.
    #[cfg_attr(test, schema(example = "http://n4:8000"))]
    url: String,
    /// The ID of a permanently failed node that the new node replaces.
    #[cfg_attr(test, schema(example = "5ed9ed7b57ffa1c8"))]
    replaces: Option<String>,
}

/// The node that should become the leader.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct NewLeader {
    /// The node's ID, as the list of members shows it.
    #[cfg_attr(test, schema(example = "5ed9ed7b57ffa1c8"))]
    id: String,
}

/// List the cluster members
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/cluster/members/",
    tag = "operation",
    responses((status = 200, description = "All members, starting with the responding node", body = Members, examples(
        ("members" = (summary = "A cluster with one member", value = json!({ "members": [
            { "id": "5ed9ed7b57ffa1c8", "url": "http://n1:8000", "role": "leader", "lag": 0, "last_contact_ms": 0, "reachable": true },
        ], "has_leader": true, "nodes_to_spare": 0 }))),
    ))),
))]
pub(crate) async fn read_members(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    api.session.check(Permission::Admin)?;

    let status = api.session.health().await.status;
    let cluster = status
        .cluster
        .ok_or(StoreError::NotSupported("this node is not part of a cluster"))
        .map_err(kvstore_service::ServiceError::from)?;

    let document = Members {
        has_leader: cluster.leader().is_some(),
        nodes_to_spare: cluster.failure_tolerance(),
        problem: cluster.problem(),
        members: cluster.nodes.into_iter().map(ClusterMember::from).collect(),
    };
    Ok(json_response(StatusCode::OK, &document))
}

/// Add a node to the cluster
///
/// Responds when the node has caught up and become a voter, which takes as long as copying the
/// data. The change is rejected if too few nodes are reachable to form a majority of the new
/// membership.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/cluster/members/",
    tag = "operation",
    request_body(content = NewMember, description = "The node to add", examples(
        ("added" = (summary = "Add a node", value = json!({ "url": "http://127.0.0.1:8004" }))),
    )),
    responses((status = 204, description = "The node is now a cluster member")),
))]
pub(crate) async fn add_member(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let NewMember { url, replaces } = json_body(api, request).await?;
    let replaces = replaces.map(|id| parse_id_field("/replaces", &id)).transpose()?;
    let url = normalize_url(&url, api.options.scheme());

    api.session.change_members(MembershipChange::Add { url, replaces }).await?;
    Ok(headers::no_content())
}

/// Remove a node from the cluster
///
/// If the node is the leader, it transfers leadership first. The removed node keeps running but no
/// longer serves requests.
#[cfg_attr(test, utoipa::path(
    delete,
    path = "/kv-store/v1/cluster/members/{id}/",
    tag = "operation",
    params(("id" = String, Path, description = "The ID of the node to remove", example = "5ed9ed7b57ffa1c8")),
    responses((status = 204, description = "The node is no longer a cluster member")),
))]
pub(crate) async fn remove_member(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    Query::parse(request.uri().query(), &[])?;
    let id = request.uri().path().strip_prefix(MEMBERS).unwrap_or_default().trim_end_matches('/');
    let id = parse_id(id).ok_or_else(|| {
        ApiProblem::new(
            ProblemKind::MembershipConflict,
            format!("The node ID in the path is invalid: {INVALID_ID}."),
        )
    })?;

    api.session.change_members(MembershipChange::Remove { id }).await?;
    Ok(headers::no_content())
}

/// Transfer leadership to a node
///
/// Responds when the node has been elected. The node must be a voter, must be reachable and up to
/// date, and must be at least as healthy as the current leader.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/cluster/leader/",
    tag = "operation",
    request_body(content = NewLeader, description = "The new leader", examples(
        ("chosen" = (summary = "Transfer leadership to a follower", value = json!({ "id": "5ed9ed7b57ffa1c8" }))),
    )),
    responses((status = 204, description = "The node is now the leader")),
))]
pub(crate) async fn move_lead(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let NewLeader { id } = json_body(api, request).await?;
    let id = parse_id_field("/id", &id)?;
    api.session.change_members(MembershipChange::TransferLeadership { id }).await?;
    Ok(headers::no_content())
}

/// Parses the node ID in the body field at `pointer`.
fn parse_id_field(pointer: &str, text: &str) -> Result<u64, ApiProblem> {
    parse_id(text).ok_or_else(|| {
        let mut errors = ValidationErrors::default();
        errors.push(pointer, INVALID_ID);
        ApiProblem::with_errors(ProblemKind::BadBody, errors)
    })
}

fn parse_id(text: &str) -> Option<u64> {
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Converts a URL to the format that nodes use to address each other. A URL without a scheme gets
/// this node's scheme.
fn normalize_url(url: &str, scheme: &str) -> String {
    let url = url.trim().trim_end_matches('/').trim_end_matches("/kv-store/v1");
    if url.contains("://") { url.to_owned() } else { format!("{scheme}://{url}") }
}
