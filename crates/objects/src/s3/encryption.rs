//! Configures server-side encryption from `AWS_SERVER_SIDE_ENCRYPTION` and `AWS_SSE_KMS_KEY_ID`.

use object_store::aws::AmazonS3Builder;

use crate::{aws_settings::AwsSettings, failure::root_cause, location::LocationError};

const S3_MANAGED: &str = "AES256";
const KMS: &str = "aws:kms";
const ALGORITHMS: [&str; 3] = [S3_MANAGED, KMS, "aws:kms:dsse"];

/// Adds the configured encryption to every upload. A KMS key without an algorithm implies
/// `aws:kms`.
pub(super) fn configure(
    builder: AmazonS3Builder,
    aws: &AwsSettings,
) -> Result<AmazonS3Builder, LocationError> {
    let key = aws.get("AWS_SSE_KMS_KEY_ID");
    let given = match aws.get("AWS_SERVER_SIDE_ENCRYPTION") {
        Some(given) => given,
        None if key.is_some() => KMS,
        None => return Ok(builder),
    };

    let Some(algorithm) =
        ALGORITHMS.into_iter().find(|algorithm| algorithm.eq_ignore_ascii_case(given))
    else {
        return Err(LocationError::new(format!(
            "AWS_SERVER_SIDE_ENCRYPTION is {given:?}; use one of {}",
            ALGORITHMS.join(", ")
        )));
    };

    if key.is_some() && algorithm == S3_MANAGED {
        return Err(LocationError::new(
            "AWS_SSE_KMS_KEY_ID cannot be used with AES256; set AWS_SERVER_SIDE_ENCRYPTION to \
             aws:kms",
        ));
    }
    if key.is_some_and(|key| !key.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(LocationError::new(
            "AWS_SSE_KMS_KEY_ID contains a space or an invisible character; copy the key ID again",
        ));
    }

    let builder = with_option(builder, "aws_server_side_encryption", algorithm)?;
    match key {
        Some(key) => with_option(builder, "aws_sse_kms_key_id", key),
        None => Ok(builder),
    }
}

fn with_option(
    builder: AmazonS3Builder,
    name: &str,
    value: &str,
) -> Result<AmazonS3Builder, LocationError> {
    let key = name.parse().map_err(|error| LocationError::new(root_cause(&error)))?;
    Ok(builder.with_config(key, value))
}
