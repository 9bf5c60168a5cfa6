//! Access control: tokens, their rights and prefixes, and signed links.

use serde_json::{Value, json};

use crate::support::{Answer, Connection, Server, Setup, within};

pub(crate) const OWN: &str = "the-server's-own";
pub(crate) const TOKENS: &str = "/kv-store/v1/tokens/";

pub(crate) async fn start() -> Server {
    Server::with(Setup { token: Some(OWN), ..Setup::default() }).await
}

pub(crate) async fn call(
    server: &Server,
    token: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Answer {
    let bearer = format!("Bearer {token}");
    let mut headers = vec![("Authorization", &*bearer)];
    if !body.is_empty() {
        headers.push(("Content-Type", "application/json"));
    }
    server.call(method, path, &headers, body.as_bytes()).await
}

pub(crate) async fn token(server: &Server, body: Value) -> String {
    let made = call(server, OWN, "POST", TOKENS, &body.to_string()).await;
    assert_eq!(made.status, 201, "{}", made.text());
    made.json()["token"].as_str().unwrap().to_owned()
}

/// What an operation needs.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Needs {
    Nothing,
    Read,
    Write,
    /// Both.
    ReadAndWrite,
    Admin,
    Metrics,
}

/// All operations, each with a request about keys below `a/`, and one that goes beyond them, where there is one.
const TABLE: &[(&str, &str, &str, &str, Needs)] = &[
    ("GET /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", "", Needs::Read),
    ("GET /kv-store/v1/kv/{key}/", "/kv/?key=a/1", "/kv/?key=b", "", Needs::Read),
    ("GET /kv-store/v1/kv/{key}/", "/kv/a%2F1/", "/kv/%62/", "", Needs::Read),
    ("HEAD /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", "", Needs::Read),
    ("PUT /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", r#"{"value":"x"}"#, Needs::Write),
    ("PUT /kv-store/v1/kv/", "/kv/?key=a/1", "/kv/?key=b", r#"{"value":"x"}"#, Needs::Write),
    ("PATCH /kv-store/v1/kv/{key}/", "/kv/a/1/", "/kv/b/", r#"{"ttl":60}"#, Needs::Write),
    (
        "PATCH /kv-store/v1/kv/{key}/",
        "/kv/a/n/",
        "/kv/n/",
        r#"{"increment":1}"#,
        Needs::ReadAndWrite,
    ),
    (
        "PATCH /kv-store/v1/kv/{key}/",
        "/kv/a/n/",
        "/kv/n/",
        r#"{"increment":1,"initial_ttl":60}"#,
        Needs::ReadAndWrite,
    ),
    ("PATCH /kv-store/v1/kv/", "/kv/?key=a/1", "/kv/?key=b", r#"{"ttl":60}"#, Needs::Write),
    ("DELETE /kv-store/v1/kv/{key}/", "/kv/a/2/", "/kv/c/", "", Needs::Write),
    ("DELETE /kv-store/v1/kv/", "/kv/?prefix=a/x", "/kv/?prefix=x", "", Needs::Write),
    ("DELETE /kv-store/v1/kv/", "/kv/?start=a/x&end=a/y", "/kv/?start=a/x&end=b", "", Needs::Write),
    ("GET /kv-store/v1/kv/", "/kv/?prefix=a/", "/kv/", "", Needs::Read),
    ("GET /kv-store/v1/kv/", "/kv/?start=a/&end=a/z", "/kv/?start=a/", "", Needs::Read),
    ("GET /kv-store/v1/kv/", "/kv/?prefix=a/&cursor=Z", "/kv/?cursor=a/", "", Needs::Read),
    (
        "GET /kv-store/v1/kv/",
        "/kv/?prefix=a/&count_only=true",
        "/kv/?count_only=true",
        "",
        Needs::Read,
    ),
    ("GET /kv-store/v1/kv/", "/kv/?prefix=a/&delimiter=/", "/kv/?delimiter=/", "", Needs::Read),
    ("GET /kv-store/v1/kv/", "/kv/?prefix=a/&contains=x", "/kv/?contains=a/", "", Needs::Read),
    ("HEAD /kv-store/v1/kv/", "/kv/?prefix=a/", "/kv/", "", Needs::Read),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/1","value":"x"},{"key":"a/2","check":true,"if_none_match":"*"}]}"#,
        Needs::Write,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "",
        "/kv/batch/",
        r#"{"items":[{"key":"a/1","value":"x"},{"key":"b","check":true,"if_none_match":"*"}]}"#,
        Needs::Write,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/n","increment":1}]}"#,
        Needs::ReadAndWrite,
    ),
    (
        "POST /kv-store/v1/kv/batch/",
        "/kv/batch/",
        "",
        r#"{"items":[{"key":"a/n","increment":1,"initial_ttl":60}]}"#,
        Needs::ReadAndWrite,
    ),
    ("POST /kv-store/v1/read/", "/read/", "", r#"{"keys":["a/1"]}"#, Needs::Read),
    ("POST /kv-store/v1/read/", "", "/read/", r#"{"keys":["a/1","b"]}"#, Needs::Read),
    ("POST /kv-store/v1/restore/", "", "/restore/", RESTORED, Needs::Write),
    ("GET /kv-store/v1/changes/", "/changes/?prefix=a/", "/changes/", "", Needs::Read),
    ("HEAD /kv-store/v1/changes/", "/changes/?prefix=a/", "/changes/", "", Needs::Read),
    ("GET /kv-store/v1/backup/", "", "/backup/", "", Needs::Read),
    ("HEAD /kv-store/v1/backup/", "/backup/", "", "", Needs::Nothing),
    ("GET /kv-store/v1/cluster/members/", "/cluster/members/", "", "", Needs::Admin),
    ("HEAD /kv-store/v1/cluster/members/", "/cluster/members/", "", "", Needs::Admin),
    (
        "POST /kv-store/v1/cluster/members/",
        "/cluster/members/",
        "",
        r#"{"url":"http://127.0.0.1:1"}"#,
        Needs::Admin,
    ),
    (
        "POST /kv-store/v1/cluster/leader/",
        "/cluster/leader/",
        "",
        r#"{"id":"0000000000000001"}"#,
        Needs::Admin,
    ),
    ("POST /kv-store/v1/archive/snapshot/", "/archive/snapshot/", "", "", Needs::Admin),
    (
        "DELETE /kv-store/v1/cluster/members/{id}/",
        "/cluster/members/0000000000000001/",
        "",
        "",
        Needs::Admin,
    ),
    ("GET /kv-store/v1/tokens/", "/tokens/", "", "", Needs::Admin),
    ("HEAD /kv-store/v1/tokens/", "/tokens/", "", "", Needs::Admin),
    (
        "POST /kv-store/v1/tokens/",
        "/tokens/",
        "",
        r#"{"name":"new","rights":["read"]}"#,
        Needs::Admin,
    ),
    ("DELETE /kv-store/v1/tokens/{name}/", "/tokens/new/", "", "", Needs::Admin),
    ("GET /kv-store/v1/access/", "/access/", "", "", Needs::Nothing),
    ("HEAD /kv-store/v1/access/", "/access/", "", "", Needs::Nothing),
    ("POST /kv-store/v1/links/", "/links/", "", r#"{"path":"/kv-store/v1/kv/a/"}"#, Needs::Nothing),
    ("GET /metrics", "/../../metrics", "", "", Needs::Metrics),
    ("HEAD /metrics", "/../../metrics", "", "", Needs::Metrics),
];

const RESTORED: &str = concat!(
    r#"{"if_applied_revision":0,"items":[{"key":"a/1","value":"x","version":1,"revision":1,"#,
    r#""created_at":"2026-11-22T21:00:00.000000Z","updated_at":"2026-11-22T21:00:00.000000Z"}]}"#
);

fn may(rights: &[&str], needs: Needs) -> bool {
    let has = |right| rights.contains(&right);
    match needs {
        Needs::Nothing => true,
        Needs::Read => has("read"),
        Needs::Write => has("write"),
        Needs::ReadAndWrite => has("read") && has("write"),
        Needs::Admin => has("admin"),
        Needs::Metrics => has("metrics"),
    }
}

fn full(path: &str) -> String {
    path.strip_prefix("/../..").map_or_else(|| format!("/kv-store/v1{path}"), str::to_owned)
}

#[tokio::test]
async fn each_right_allows_its_operations_and_no_others() {
    let server = start().await;
    for key in ["a/1", "a/2", "b", "c"] {
        assert_eq!(
            call(&server, OWN, "PUT", &format!("/kv-store/v1/kv/{key}/"), r#"{"value":"x"}"#)
                .await
                .status,
            201
        );
    }
    let sets: &[&[&str]] = &[&["read"], &["write"], &["admin"], &["metrics"], &["read", "write"]];
    let mut checked = 0;
    for (number, rights) in sets.iter().enumerate() {
        for prefixes in [&[][..], &["a/", "z"]] {
            if rights.contains(&"admin") && !prefixes.is_empty() {
                continue;
            }
            let name = format!("t{number}{}", prefixes.len());
            let token =
                token(&server, json!({ "name": name, "rights": rights, "prefixes": prefixes }))
                    .await;
            for (operation, within, beyond, body, needs) in TABLE {
                let method = operation.split(' ').next().unwrap();
                for (path, is_beyond) in [(within, false), (beyond, true)]
                    .into_iter()
                    .filter(|(path, _)| !path.is_empty())
                {
                    let answer = call(&server, &token, method, &full(path), body).await;
                    let expected = may(rights, *needs) && (!is_beyond || prefixes.is_empty());
                    assert_eq!(
                        answer.status != 403,
                        expected,
                        "{rights:?} {prefixes:?}: {method} {path} {body}: {}",
                        answer.text()
                    );
                    assert_ne!(answer.status, 401, "{method} {path}");
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 400, "{checked} cells");
}

#[tokio::test]
async fn the_table_has_every_operation_that_needs_a_token() {
    let server = start().await;
    let document = server.get("/kv-store/schema/").await.json();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, described) in methods
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, described)| described["responses"]["401"].is_object())
        {
            let operation = format!("{} {path}", method.to_uppercase());
            assert!(
                TABLE.iter().any(|(known, ..)| *known == operation),
                "{operation} is in no row: {described}"
            );
        }
    }
}

#[tokio::test]
async fn a_writer_that_may_not_read_is_shown_no_values() {
    let server = start().await;
    let writer = token(&server, json!({ "name": "w", "rights": ["write"] })).await;
    let path = "/kv-store/v1/kv/a/";
    for (method, path, body) in [
        ("PUT", path, r#"{"value":{"secret":1}}"#),
        ("PATCH", path, r#"{"merge":{"more":2}}"#),
        ("POST", "/kv-store/v1/kv/batch/", r#"{"items":[{"key":"a","merge":{"x":3}}]}"#),
    ] {
        let answer = call(&server, &writer, method, path, body).await;
        assert!(
            answer.status < 300 && !answer.text().contains("\"value\""),
            "{method}: {}",
            answer.text()
        );
    }
    assert_eq!(
        call(&server, OWN, "GET", path, "").await.json()["value"],
        json!({ "secret": 1, "more": 2, "x": 3 })
    );
}

#[tokio::test]
async fn tokens_are_shown_once_and_no_page_shows_their_document() {
    let server = start().await;
    let made = token(&server, json!({ "name": "a", "rights": ["read"], "ttl": 60 })).await;
    let listed = call(&server, OWN, "GET", TOKENS, "").await;
    assert_eq!(listed.json()["tokens"][0]["name"], "a");
    assert!(!listed.text().contains(&made[4..]));
    for path in ["", "?reverse=true", "?count_only=true", "?delimiter=/", "?end=b"] {
        assert_eq!(
            call(&server, OWN, "GET", &format!("/kv-store/v1/kv/{path}"), "").await.json()["count"],
            0,
            "{path}"
        );
    }
    assert_eq!(call(&server, OWN, "DELETE", "/kv-store/v1/kv/?start=%01", "").await.status, 200);
    let twice = call(&server, OWN, "POST", TOKENS, r#"{"name":"a","rights":["read"]}"#).await;
    twice.problem(409, "tokens-do-not-fit");
    server.clock.advance(std::time::Duration::from_secs(61));
    within(async {
        while call(&server, &made, "GET", "/kv-store/v1/kv/", "").await.status != 401 {}
    })
    .await;
}

#[tokio::test]
async fn a_token_that_is_wrong_or_revoked_is_refused_and_its_stream_ends() {
    let server = start().await;
    let made = token(&server, json!({ "name": "a", "rights": ["read"] })).await;
    let get = |token: String| {
        let server = &server;
        async move { call(server, &token, "GET", "/kv-store/v1/kv/a/", "").await }
    };
    get(made.clone()).await.problem(404, "key-not-found");
    for wrong in ["", "x", &made[1..], &format!("{made}0")] {
        get(wrong.to_owned()).await.problem(401, "unauthorized");
    }
    let mut kept = server.connect().await;
    let request = format!(
        "GET /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {made}\r\n\r\n"
    );
    kept.send(request.as_bytes()).await;
    assert_eq!(kept.answer("GET").await.status, 404);
    assert_eq!(call(&server, OWN, "DELETE", "/kv-store/v1/tokens/a/", "").await.status, 204);
    kept.send(request.as_bytes()).await;
    assert_eq!(
        kept.answer("GET").await.status,
        401,
        "what a connection knows of its token ends too"
    );
    call(&server, OWN, "DELETE", "/kv-store/v1/tokens/a/", "")
        .await
        .problem(404, "token-not-found");
}

#[tokio::test]
async fn a_token_without_the_servers_own_would_open_the_store() {
    let server = Server::start().await;
    server
        .post_json(TOKENS, r#"{"name":"a","rights":["read"]}"#)
        .await
        .problem(409, "tokens-do-not-fit");
}

#[tokio::test]
async fn requests_beyond_the_rate_wait() {
    let server = start().await;
    let made =
        token(&server, json!({ "name": "a", "rights": ["read"], "requests_per_second": 2 })).await;
    let statuses = [0; 4].map(|_| call(&server, &made, "GET", "/kv-store/v1/kv/a/", ""));
    let mut limited = 0;
    for status in statuses {
        let answer = status.await;
        if answer.status == 429 {
            answer.problem(429, "rate-limited");
            assert!(answer.header("retry-after").is_some() && answer.header("ratelimit").is_some());
            limited += 1;
        }
    }
    assert!(limited > 0, "four at once, two allowed");
}

#[tokio::test]
async fn a_signed_link_is_good_for_one_read_and_ends_with_its_token() {
    let server = start().await;
    call(&server, OWN, "PUT", "/kv-store/v1/kv/a/1/", r#"{"value":"x"}"#).await;
    let made = token(&server, json!({ "name": "t", "rights": ["read"], "prefixes": ["a/"] })).await;
    let link = |token: String, path: &'static str| {
        let server = &server;
        async move {
            let answer = call(
                server,
                &token,
                "POST",
                "/kv-store/v1/links/",
                &json!({ "path": path, "ttl": 60 }).to_string(),
            )
            .await;
            answer.json()["url"].as_str().unwrap().to_owned()
        }
    };
    let (page, value) = (
        link(made.clone(), "/kv-store/v1/kv/?prefix=a/").await,
        link(made.clone(), "/kv-store/v1/kv/a/1/").await,
    );
    assert_eq!(server.get(&page).await.json()["count"], 1);
    assert_eq!(server.get(&value).await.json()["value"], "x");
    assert_eq!(server.call("HEAD", &value, &[], b"").await.status, 200);
    for other in [
        page.replace("prefix=a/", "prefix=a"),
        value.replace("a/1", "a/2"),
        format!("{page}0"),
        page.replace("&link", "&limit=1&link"),
    ] {
        server.get(&other).await.problem(401, "unauthorized");
    }
    server.call("DELETE", &value, &[], b"").await.problem(401, "unauthorized");
    let beyond = link(made, "/kv-store/v1/kv/").await;
    server.get(&beyond).await.problem(403, "forbidden");
    let own = link(OWN.to_owned(), "/kv-store/v1/kv/").await;
    assert_eq!(server.get(&own).await.json()["count"], 1);
    server.clock.advance(std::time::Duration::from_secs(61));
    server.get(&own).await.problem(401, "unauthorized");
    let after = link(OWN.to_owned(), "/kv-store/v1/kv/a/1/").await;
    assert_eq!(server.get(&after).await.status, 200);
    let mut faults = call(
        &server,
        OWN,
        "POST",
        "/kv-store/v1/links/",
        r#"{"path":"http://evil.example/","ttl":0}"#,
    )
    .await
    .pointers();
    faults.sort();
    assert_eq!(faults, ["/path", "/ttl"]);
}

/// A connection with a request whose body is waited for.
async fn waiting(server: &Server, token: &str, request: &str, length: usize) -> Connection {
    let mut kept = server.connect().await;
    let head = format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nExpect: 100-continue\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    kept.send(head.as_bytes()).await;
    assert_eq!(kept.line().await, "HTTP/1.1 100 Continue");
    assert_eq!(kept.line().await, "");
    kept
}

#[tokio::test]
async fn a_body_that_comes_after_the_end_of_its_token_is_refused() {
    let server = start().await;
    let made = token(&server, json!({ "name": "a", "rights": ["write"] })).await;
    let mut kept = waiting(&server, &made, "PUT /kv-store/v1/kv/late/", 13).await;
    assert_eq!(call(&server, OWN, "DELETE", "/kv-store/v1/tokens/a/", "").await.status, 204);
    kept.send(br#"{"value":"x"}"#).await;
    kept.answer("PUT").await.problem(401, "unauthorized");
}

#[tokio::test]
async fn bodies_that_are_waited_for_let_others_go_on() {
    let server = start().await;
    let (_one, _other) = (
        waiting(&server, OWN, "POST /kv-store/v1/links/", 100).await,
        waiting(&server, OWN, "POST /kv-store/v1/tokens/", 100).await,
    );
    assert_eq!(
        call(&server, OWN, "PUT", "/kv-store/v1/kv/a/", r#"{"value":"x"}"#).await.status,
        201
    );
}

#[tokio::test]
async fn a_key_may_look_like_a_link() {
    let server = Server::start().await;
    let path = "/kv-store/v1/kv/a&link=b/";
    assert_eq!(server.put_json(path, r#"{"value":"x"}"#).await.status, 201);
    assert_eq!(server.get(path).await.json()["key"], "a&link=b");
}

#[tokio::test]
async fn a_request_counts_once_for_the_rate() {
    let server = start().await;
    let made =
        token(&server, json!({ "name": "a", "rights": ["write"], "requests_per_second": 1 })).await;
    call(&server, &made, "PUT", "/kv-store/v1/kv/a/", r#"{"value":"#)
        .await
        .problem(400, "bad-json");
}
