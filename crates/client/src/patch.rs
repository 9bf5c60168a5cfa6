//! Partially updates an entry with a JSON merge, an increment or a new expiry.

use kvstore_types::{Condition, Edit, Expiry, IdempotencyKey, Key};

use crate::{
    Client, ClientError, Entry,
    entry::ResponseEntry,
    put::with_conditions,
    response::{AcceptedStatus, BufferedResponse},
    send::RetrySafety,
};

/// Options for [`Client::patch`].
#[derive(Debug, Clone, Default)]
pub struct PatchOptions {
    /// The precondition that the key must satisfy.
    pub condition: Option<Condition>,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
}

/// The result of a successful patch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatchResponse {
    /// The entry after the patch. A replayed response includes the value only for an increment.
    pub entry: Entry,
    /// Whether the patch created the key.
    pub created: bool,
    /// Whether this is the replayed response to an earlier request with the same idempotency key.
    pub replayed: bool,
}

impl Client {
    /// Partially updates an entry.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 404 means that the key does not exist, and 409 means that the
    /// patch cannot be applied to the current value.
    pub async fn patch(
        &self,
        key: &Key,
        edit: &Edit,
        expiry: Expiry,
        options: &PatchOptions,
    ) -> Result<PatchResponse, ClientError> {
        let response = self.send_patch(key, patch_body(edit, expiry), options, None).await?;
        let ResponseEntry(entry) = response.json()?;
        Ok(PatchResponse { entry, created: response.status == 201, replayed: response.replayed() })
    }

    /// Changes only the expiry of an entry. Unlike [`Self::patch`], it does not receive the value.
    ///
    /// # Errors
    /// See [`Self::patch`].
    pub async fn set_expiry(
        &self,
        key: &Key,
        expiry: Expiry,
        options: &PatchOptions,
    ) -> Result<(), ClientError> {
        let body = patch_body(&Edit::Keep, expiry);
        self.send_patch(key, body, options, Some("return=minimal")).await?;
        Ok(())
    }

    async fn send_patch(
        &self,
        key: &Key,
        body: String,
        options: &PatchOptions,
        preference: Option<&str>,
    ) -> Result<BufferedResponse, ClientError> {
        let url = self.address.key(key, &[]);

        let idempotency = options.idempotency.as_ref();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                let mut request = self.http.patch(&url).header("content-type", "application/json");
                if let Some(preference) = preference {
                    request = request.header("prefer", preference);
                }
                with_conditions(request.body(body.clone()), options.condition, idempotency)
            })
            .await?;

        response.check_key(key)?;
        Ok(response)
    }
}

fn patch_body(edit: &Edit, expiry: Expiry) -> String {
    let edit = match edit {
        Edit::Keep => None,
        Edit::Increment(by) => Some(format!("\"increment\":{by}")),
        Edit::IncrementFor { by, initial_ttl } => {
            Some(format!("\"increment\":{by},\"initial_ttl\":{}", initial_ttl.as_seconds()))
        }
        Edit::Merge(patch) => Some(format!("\"merge\":{patch}")),
    };
    let ttl = match expiry {
        Expiry::Keep => None,
        Expiry::Set(None) => Some("\"ttl\":null".to_owned()),
        Expiry::Set(Some(ttl)) => Some(format!("\"ttl\":{}", ttl.as_seconds())),
    };

    let fields: Vec<_> = edit.into_iter().chain(ttl).collect();
    format!("{{{}}}", fields.join(","))
}

#[cfg(test)]
mod tests {
    use kvstore_types::Ttl;

    use super::*;

    #[test]
    fn patch_body_contains_only_the_requested_changes() {
        let ttl = Ttl::from_seconds(60).expect("a minute");
        for (edit, expiry, expected) in [
            (Edit::Increment(-2), Expiry::Keep, r#"{"increment":-2}"#),
            (
                Edit::IncrementFor { by: 1, initial_ttl: ttl },
                Expiry::Keep,
                r#"{"increment":1,"initial_ttl":60}"#,
            ),
            (
                Edit::Merge(r#"{"a":null}"#.into()),
                Expiry::Set(Some(ttl)),
                r#"{"merge":{"a":null},"ttl":60}"#,
            ),
            (Edit::Keep, Expiry::Set(None), r#"{"ttl":null}"#),
        ] {
            assert_eq!(patch_body(&edit, expiry), expected);
        }
    }
}
