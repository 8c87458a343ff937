//! Adjusts the derived schemas, so that generated clients get the right types.

use utoipa::ToSchema;
use utoipa::openapi::{OpenApi, RefOr, Schema};

use crate::serve::problem::CODES;

/// Any bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[allow(dead_code, reason = "only its schema is used")]
pub(super) struct RawValue(Vec<u8>);

pub(super) fn adjust(document: &mut OpenApi) {
    for (name, schema) in document.components.iter_mut().flat_map(|components| &mut components.schemas) {
        let RefOr::T(Schema::Object(object)) = schema else { continue };
        for (field, schema) in &mut object.properties {
            let (default, extensions) = match schema {
                RefOr::T(Schema::Object(code)) if name == "Problem" && field == "code" => {
                    code.enum_values = Some(CODES.iter().map(|&code| code.into()).collect());
                    continue;
                }
                RefOr::T(Schema::Object(object)) => (&mut object.default, &mut object.extensions),
                RefOr::T(Schema::Array(array)) => (&mut array.default, &mut array.extensions),
                _ => continue,
            };
            // openapi-typescript makes every field with a `default` required.
            if let Some(default) = default.take() {
                extensions.get_or_insert_default().insert("x-default".to_owned(), default);
            }
        }
    }
}
