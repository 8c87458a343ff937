//! The responses that come from the layers around a handler, for the OpenAPI document.

use utoipa::openapi::path::Operation;
use utoipa::openapi::{Content, OpenApi, Ref, RefOr, ResponseBuilder};

use crate::serve::problem::MEDIA_TYPE;

pub(super) fn add_common(document: &mut OpenApi) {
    for (path, item) in &mut document.paths.paths {
        let is_api = path.starts_with("/v1/");
        let uses_store =
            is_api && !["/v1/leases", "/v1/locks", "/v1/leaders"].iter().any(|start| path.starts_with(start));
        let continues_lease = path.contains("{lease_id}/");
        let can_be_overloaded = is_api && (!path.contains("{lease_id}") || path.ends_with("/events"));
        for operation in
            [&mut item.get, &mut item.put, &mut item.post, &mut item.delete].into_iter().flatten()
        {
            let has_body = operation.request_body.is_some();
            let fenced = path.ends_with("{key}");
            for (applies, status, code, meaning) in [
                (true, 400, "invalid", "the request is malformed"),
                (is_api, 401, "unauthorized", "the bearer token is missing or unknown"),
                (is_api, 403, "forbidden", "the right, prefix, `Host` or `Origin` is not allowed"),
                (path.contains('{'), 404, "no_such_call", "a name is empty or not percent-encoded"),
                (true, 408, "too_slow", "the body stalled, or the request took more than 90 s"),
                (true, 413, "too_large", "the body or a field exceeds its limit"),
                (has_body, 415, "invalid", "the content type is not supported"),
                (is_api, 422, "invalid", "an argument is not acceptable"),
                (uses_store, 501, "unsupported", "the store lacks this feature"),
                (uses_store, 502, "store", "the store refused permanently"),
                (uses_store, 503, "unavailable", "the store is unreachable"),
                (uses_store, 503, "unknown", "the store did not answer"),
                (continues_lease, 503, "unavailable", "only another server knows the lease"),
                (fenced, 503, "no_quorum", "the lease could not be verified"),
                (can_be_overloaded, 503, "overloaded", "nothing was changed; retry later"),
            ] {
                if applies {
                    add(operation, status, code, meaning);
                }
            }
        }
    }
}

fn add(operation: &mut Operation, status: u16, code: &str, meaning: &str) {
    let text = format!("`{code}`: {meaning}");
    let response = operation.responses.responses.entry(status.to_string()).or_insert_with(|| {
        let problem = Content::new(Some(Ref::from_schema_name("Problem")));
        ResponseBuilder::new().description(&text).content(MEDIA_TYPE, problem).build().into()
    });
    if let RefOr::T(response) = response
        && !response.description.contains(&format!("`{code}`"))
    {
        response.description = format!("{}. {text}", response.description);
    }
}
