//! `/cluster/members/` and `/cluster/leader/`: which nodes hold the data together, and which of them leads.

use axum::extract::Request;
use http::StatusCode;
use kvstore_service::{MembershipChange, Permission, StoreError};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::tokens::json_body;
use crate::{
    operation::MEMBERS,
    problem::{Kind, Problem, ValidationErrors},
    request::query::Query,
    response::{Response, headers},
    state::Api,
};

/// The nodes of a cluster.
#[derive(Serialize, ToSchema)]
struct Members {
    members: Vec<ClusterMember>,
    /// Whether the answering node reaches a leader and a majority.
    has_leader: bool,
    /// How many more nodes may fail before writes stop.
    nodes_to_spare: usize,
    /// What is wrong with the cluster as a whole. Left out where nothing is.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'static str>,
}

/// A node of a cluster.
#[derive(Serialize, ToSchema)]
struct ClusterMember {
    /// What tells it from all others, also from one that comes in its place.
    #[schema(example = "5ed9ed7b57ffa1c8")]
    id: String,
    #[schema(example = "http://n1:8000")]
    url: String,
    /// `leader`, `follower`, or `learner` while it is given the data.
    #[schema(example = "leader")]
    role: &'static str,
    /// Entries of the log that it has still to apply; null where that is not known.
    lag: Option<u64>,
    /// How long ago it answered; null of one that never did.
    last_contact_ms: Option<u64>,
    /// Whether it answers the node that was asked.
    reachable: bool,
    /// What is wrong with it, and what to do. Left out where nothing is.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

/// A node to take in.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewMember {
    /// Where the other nodes reach it. It must be empty, and started with the same `KVSTORE_CLUSTER_SECRET`; of a member it is the new address.
    #[schema(example = "http://n4:8000")]
    url: String,
    /// The id of a node that is lost, in whose place it comes.
    #[schema(example = "5ed9ed7b57ffa1c8")]
    replaces: Option<String>,
}

/// The node that is to lead.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewLeader {
    #[schema(example = "5ed9ed7b57ffa1c8")]
    id: String,
}

/// The nodes of the cluster
#[utoipa::path(
    get,
    path = "/kv-store/v1/cluster/members/",
    tag = "operation",
    responses((status = 200, description = "All nodes; the one that answers comes first", body = Members, examples(
        ("members" = (summary = "A node of a cluster", value = json!({ "members": [
            { "id": "5ed9ed7b57ffa1c8", "url": "http://n1:8000", "role": "leader", "lag": 0, "last_contact_ms": 0, "reachable": true },
        ], "has_leader": true, "nodes_to_spare": 0 }))),
    ))),
)]
pub(crate) async fn read_members(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    api.service.check(Permission::Admin)?;
    let status = api.service.health().await.status;
    let cluster = status
        .cluster
        .ok_or(StoreError::NotSupported("this node is not one of a cluster"))
        .map_err(kvstore_service::ServiceError::from)?;
    let (has_leader, nodes_to_spare, problem) =
        (cluster.leader().is_some(), cluster.failure_tolerance(), cluster.problem());
    let members = cluster.nodes.into_iter().map(|node| ClusterMember {
        reachable: node.is_reachable(),
        problem: node.problem,
        id: format!("{:016x}", node.id),
        url: node.url,
        role: node.role.as_str(),
        lag: node.lag,
        last_contact_ms: node
            .last_contact
            .map(|last| u64::try_from(last.as_millis()).unwrap_or(u64::MAX)),
    });
    let document = Members { members: members.collect(), has_leader, nodes_to_spare, problem };
    Ok(headers::plain(
        StatusCode::OK,
        "application/json",
        serde_json::to_vec(&document).unwrap_or_default(),
    ))
}

/// Take a node into the cluster
///
/// Answers once the node has caught up and has a voice, which takes as long as copying the data does. A change that would need a majority which
/// does not answer is refused.
#[utoipa::path(
    post,
    path = "/kv-store/v1/cluster/members/",
    tag = "operation",
    request_body(content = NewMember, examples(
        ("added" = (summary = "One more node", value = json!({ "url": "http://127.0.0.1:8004" }))),
    )),
    responses((status = 204, description = "It is a part of the cluster")),
)]
pub(crate) async fn add_member(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let NewMember { url, replaces } = json_body(api, request).await?;
    let replaces = replaces
        .map(|id| {
            parse_id(&id).ok_or_else(|| validation_problem("/replaces", INVALID_ID.to_owned()))
        })
        .transpose()?;
    api.service
        .change_members(MembershipChange::Add {
            url: normalize_url(&url, api.options.scheme()),
            replaces,
        })
        .await?;
    Ok(headers::no_content())
}

/// Let a node of the cluster go
///
/// One that leads hands over first. The node itself goes on running, and serves nothing any more.
#[utoipa::path(
    delete,
    path = "/kv-store/v1/cluster/members/{id}/",
    tag = "operation",
    params(("id" = String, Path, description = "The node's id", example = "5ed9ed7b57ffa1c8")),
    responses((status = 204, description = "It is not a part of the cluster any more")),
)]
pub(crate) async fn remove_member(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &[])?;
    let id = request.uri().path().strip_prefix(MEMBERS).unwrap_or_default().trim_end_matches('/');
    let id = parse_id(id).ok_or_else(|| {
        Problem::new(Kind::MembershipConflict, format!("The path names no node: {INVALID_ID}."))
    })?;
    api.service.change_members(MembershipChange::Remove { id }).await?;
    Ok(headers::no_content())
}

/// Hand the lead to a node
///
/// Answers once that node is elected. It must have a voice, answer, have caught up, and be as able to write as the present leader.
#[utoipa::path(
    post,
    path = "/kv-store/v1/cluster/leader/",
    tag = "operation",
    request_body(content = NewLeader, examples(("chosen" = (summary = "A follower", value = json!({ "id": "5ed9ed7b57ffa1c8" }))))),
    responses((status = 204, description = "It leads")),
)]
pub(crate) async fn move_lead(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let NewLeader { id } = json_body(api, request).await?;
    let id = parse_id(&id).ok_or_else(|| validation_problem("/id", INVALID_ID.to_owned()))?;
    api.service.change_members(MembershipChange::TransferLeadership { id }).await?;
    Ok(headers::no_content())
}

fn validation_problem(pointer: &str, detail: String) -> Problem {
    let mut errors = ValidationErrors::default();
    errors.push(pointer, detail);
    Problem::with_errors(Kind::BadBody, errors)
}

const INVALID_ID: &str =
    "an id has 16 hexadecimal digits, as GET /kv-store/v1/cluster/members/ tells it";

fn parse_id(text: &str) -> Option<u64> {
    let is_id = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| u64::from_str_radix(text, 16).ok())?
}

/// The form in which nodes know each other. Without a scheme a node is spoken to as this one is.
fn normalize_url(url: &str, scheme: &str) -> String {
    let url = url.trim().trim_end_matches('/').trim_end_matches("/kv-store/v1");
    if url.contains("://") { url.to_owned() } else { format!("{scheme}://{url}") }
}
