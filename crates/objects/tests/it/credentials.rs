//! Tests role credentials against mock credential services.

use kvstore_objects::StorageErrorKind;
use kvstore_testkit::{MockResponse, StorageProxy};

use crate::{
    error_responses::EMPTY_LISTING,
    s3::{EnvironmentVariables, kind_and_message, open_store},
};

const LOCATION: &str = "s3://my-bucket/orders";
const ROLE: &str = r#"{"AccessKeyId":"ASIAROLE","SecretAccessKey":"s","Token":"session","Expiration":"2200-01-01T00:00:00Z"}"#;
const ASSUMED: &str = "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>ASIAROLE</AccessKeyId>\
    <SecretAccessKey>s</SecretAccessKey><SessionToken>session</SessionToken><Expiration>2200-01-01T00:00:00Z</Expiration>\
    </Credentials></AssumeRoleWithWebIdentityResult></Response>";

fn without_keys(mock: &StorageProxy, more: &[(&'static str, &str)]) -> EnvironmentVariables {
    let mut variables = mock.variables();
    variables.retain(|name, _| !name.contains("KEY"));
    variables.extend(more.iter().map(|(name, value)| (*name, value.into())));
    variables
}

#[tokio::test]
async fn instance_container_and_web_identity_roles_sign_requests() {
    let mock = StorageProxy::mock(|request| match &*request.target {
        "/latest/api/token" => MockResponse::new(200, "metadata-token"),
        "/latest/meta-data/iam/security-credentials/" => MockResponse::new(200, "role"),
        "/latest/meta-data/iam/security-credentials/role" => MockResponse::new(200, ROLE),
        "/container" if request.header("authorization") == "identity" => {
            MockResponse::new(200, ROLE)
        }
        target if target.ends_with("WebIdentityToken=identity") => MockResponse::new(200, ASSUMED),
        _ if request.is_list() => MockResponse::new(200, EMPTY_LISTING),
        _ => MockResponse::new(404, ""),
    });
    let (mock, token) = (mock.unwrap(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&token, "identity").unwrap();
    let (token, url) =
        (token.path().to_str().unwrap(), format!("http://127.0.0.1:{}/container", mock.port()));
    for (more, fetches) in [
        (&[][..], 3),
        (
            &[
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token),
            ],
            1,
        ),
        (&[("AWS_ROLE_ARN", "arn"), ("AWS_WEB_IDENTITY_TOKEN_FILE", token)], 1),
    ] {
        let (store, before) =
            (open_store(LOCATION, &without_keys(&mock, more)), mock.requests().len());
        for _ in 0..2 {
            store.list_with_delimiter(None).await.unwrap();
        }
        let requests = mock.requests().split_off(before);
        assert_eq!(requests.len(), fetches + 2, "{requests:?}");
        let last = requests.last().unwrap();
        assert!(
            last.header("authorization").contains("=ASIAROLE/")
                && last.header("x-amz-security-token") == "session",
            "{last:?}"
        );
    }
}

#[tokio::test]
async fn credential_errors_name_the_variable_and_hide_the_token() {
    let (mock, token) = (
        StorageProxy::mock(|_| MockResponse::error(403, "AccessDenied", "no")).unwrap(),
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&token, "hidden").unwrap();
    for (more, advice) in [
        (
            &[][..],
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read",
        ),
        (
            &[("AWS_ACCESS_KEY_ID", "key")],
            "AWS_ACCESS_KEY_ID is set; set AWS_SECRET_ACCESS_KEY too",
        ),
        (
            &[("AWS_ACCESS_KEY_ID", "a\nb"), ("AWS_SECRET_ACCESS_KEY", "hidden")],
            "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN contains a space",
        ),
        (
            &[
                ("AWS_ROLE_ARN", "arn"),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
            ],
            "cannot assume the role in AWS_ROLE_ARN: ",
        ),
    ] {
        let (kind, text) = kind_and_message(
            open_store(LOCATION, &without_keys(&mock, more)).list_with_delimiter(None).await,
        );
        let is_named = text.starts_with(&format!("no credentials for {LOCATION}: {advice}"));
        assert!(
            kind == StorageErrorKind::Misconfigured && is_named && !text.contains("hidden"),
            "{text}"
        );
    }
    assert!(!mock.requests().iter().any(|request| request.is_list()));
}

#[tokio::test]
async fn a_container_token_file_may_end_with_a_newline() {
    let mock = StorageProxy::mock(|request| match &*request.target {
        "/container" if request.header("authorization") == "identity" => {
            MockResponse::new(200, ROLE)
        }
        _ if request.is_list() => MockResponse::new(200, EMPTY_LISTING),
        _ => MockResponse::new(403, ""),
    });
    let (mock, token) = (mock.unwrap(), tempfile::NamedTempFile::new().unwrap());
    let url = format!("http://127.0.0.1:{}/container", mock.port());
    let more = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path().to_str().unwrap()),
    ];
    let utf_16 = b"\xff\xfei\0d\0e\0n\0t\0i\0t\0y\0";
    for contents in [&b"identity\n"[..], b"\xef\xbb\xbfidentity\r\n", utf_16] {
        std::fs::write(&token, contents).unwrap();
        open_store(LOCATION, &without_keys(&mock, &more)).list_with_delimiter(None).await.unwrap();
    }
    std::fs::write(&token, "two\nlines").unwrap();
    let (kind, text) = kind_and_message(
        open_store(LOCATION, &without_keys(&mock, &more)).list_with_delimiter(None).await,
    );
    assert!(
        kind == StorageErrorKind::Misconfigured && text.contains("must contain a single line"),
        "{text}"
    );
}

#[tokio::test]
async fn a_container_token_may_come_from_a_variable() {
    let mock = StorageProxy::mock(|request| match &*request.target {
        "/container" if request.header("authorization") == "identity" => {
            MockResponse::new(200, ROLE)
        }
        _ if request.is_list() => MockResponse::new(200, EMPTY_LISTING),
        _ => MockResponse::new(403, ""),
    });
    let (mock, file) = (mock.unwrap(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "identity").unwrap();
    let url = format!("http://127.0.0.1:{}/container", mock.port());

    for (token, path) in [("identity", ""), ("outdated", file.path().to_str().unwrap())] {
        let more = [
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", token),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
        ];
        open_store(LOCATION, &without_keys(&mock, &more)).list_with_delimiter(None).await.unwrap();
    }
}

#[tokio::test]
async fn an_overloaded_metadata_service_is_a_temporary_failure() {
    let mock = StorageProxy::mock(|_| MockResponse::new(503, "")).unwrap();
    let (kind, text) = kind_and_message(
        open_store(LOCATION, &without_keys(&mock, &[])).list_with_delimiter(None).await,
    );
    assert!(
        kind == StorageErrorKind::Unreachable
            && text.contains("metadata service is unavailable")
            && text.contains("503"),
        "{text}"
    );
}
