//! Tests when `kvstore cluster add` and `replace` keep waiting. A mock server ends their requests
//! without a response, as a timeout does.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::Stdio,
};

use serde_json::{Value, json};

use self::{
    NewNode::{Absent, Learner, SilentLearner, Voter, VoterWithoutLeader},
    Response::{Added, GatewayTimeout, Lost, Rejected},
};
use crate::support::running::{eventually, kvstore, text};

const NODE_URL: &str = "http://127.0.0.1:8004";
const LOST_ID: &str = "00000000000000aa";

#[derive(Debug, Clone, Copy)]
enum Response {
    Lost,
    GatewayTimeout,
    Rejected,
    Added,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NewNode {
    Absent,
    Learner,
    SilentLearner,
    Voter,
    VoterWithoutLeader,
}

/// The response to each request with the state of the new node after it, and the exit code.
const CASES: &[(&[(Response, NewNode)], i32)] = &[
    (&[(Lost, Learner), (Lost, Learner), (Added, Voter)], 0),
    (&[(GatewayTimeout, Learner), (Added, Voter)], 0),
    (&[(Lost, Learner), (Rejected, Voter)], 0),
    (&[(Lost, Learner), (Lost, Voter)], 0),
    (&[(Lost, Learner), (Lost, SilentLearner)], 7),
    (&[(Lost, Learner), (Lost, VoterWithoutLeader)], 7),
    (&[(Lost, Learner), (Rejected, Learner)], 2),
    (&[(Lost, Absent)], 7),
    (&[(Rejected, Voter)], 2),
];

fn members(node: NewNode) -> Value {
    let member = |id, role, reachable| json!({"id": id, "url": NODE_URL, "role": role, "lag": 9, "reachable": reachable});
    let lost = member(LOST_ID, "follower", false);

    let members = match node {
        Absent => vec![lost],
        Learner | SilentLearner => vec![lost, member("new", "learner", node == Learner)],
        Voter | VoterWithoutLeader => vec![member("new", "follower", true)],
    };
    json!({"members": members, "has_leader": node != VoterWithoutLeader, "nodes_to_spare": 0})
}

/// Reads a request, and returns whether it is a `POST`.
fn read_request(stream: &TcpStream) -> bool {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map(|line| line.expect("a line").to_lowercase());
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));

    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.read_exact(&mut vec![0; length.unwrap_or(0)]).expect("a body");
    head.first().is_some_and(|line| line.starts_with("post"))
}

fn respond(mut stream: &TcpStream, status: u16, media_type: &str, body: &str) {
    let headers = format!("content-type: {media_type}\r\ncontent-length: {}", body.len());
    write!(stream, "HTTP/1.1 {status} \r\n{headers}\r\nconnection: close\r\n\r\n{body}")
        .expect("the client reads the response");
}

fn respond_to_addition(stream: &TcpStream, response: Response) {
    let problem =
        json!({"type": "membership-conflict", "title": "", "status": 409, "detail": "no"});
    match response {
        Lost => {}
        GatewayTimeout => respond(stream, 504, "text/html", "timed out"),
        Rejected => respond(stream, 409, "application/problem+json", &problem.to_string()),
        Added => respond(stream, 204, "application/json", ""),
    }
}

#[test]
fn command_waits_only_while_the_new_node_receives_the_data() {
    for arguments in [&["cluster", "add", NODE_URL][..], &["cluster", "replace", LOST_ID, NODE_URL]]
    {
        for (steps, exit) in CASES {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            listener.set_nonblocking(true).expect("a mode");
            let url = format!("http://{}", listener.local_addr().expect("an address"));

            let mut command = kvstore(arguments);
            command.env("KVSTORE_URL", url).stdout(Stdio::null()).stderr(Stdio::piped());
            let mut child = command.spawn().expect("the command starts");

            let mut remaining = steps.iter();
            let mut node = Absent;
            eventually("the command exits", || {
                if let Ok((stream, _)) = listener.accept() {
                    if read_request(&stream) {
                        let (response, after) = remaining.next().expect("no further request");
                        node = *after;
                        respond_to_addition(&stream, *response);
                    } else {
                        respond(&stream, 200, "application/json", &members(node).to_string());
                    }
                }
                child.try_wait().expect("a status").is_some()
            });

            let output = child.wait_with_output().expect("the output");
            let outcome = (output.status.code(), remaining.len());
            assert_eq!(
                outcome,
                (Some(*exit), 0),
                "{arguments:?} {steps:?}: {}",
                text(&output.stderr)
            );
        }
    }
}
