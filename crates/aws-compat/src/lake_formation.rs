//! AWS Lake Formation: permissions on the tables of the data catalog, and registered locations in S3.
//!
//! * [`crate::table_permissions`] stores grants and evaluates them for Glue and Athena.
//! * [`crate::registered_locations`] stores the registered locations.
//! * [`operations`] and [`grants`] implement the service's operations.
//!
//! Grants restrict what the policies permit, and never add to it (ADR 16).

mod grants;
mod operations;

use axum::body::Body;
use granary_api::aws::Call;
use granary_runtime::Runtime;
use http::Response;

use crate::closed_histories::ClosedHistoriesCopier;
use crate::documents::Documents;
use crate::glue::Glue;
use crate::json::to_response;
use crate::registered_locations::Locations;
use crate::table_permissions::Permissions;

/// Handles Lake Formation's operations for the caller of `glue`.
#[derive(Debug)]
pub(crate) struct LakeFormation {
    runtime: Runtime,
    glue: Glue,
    permissions: Permissions,
    locations: Locations,
    copier: ClosedHistoriesCopier,
    account_id: String,
}

impl LakeFormation {
    pub(crate) fn new(
        runtime: Runtime,
        documents: &Documents,
        glue: Glue,
        copier: ClosedHistoriesCopier,
        account_id: &str,
    ) -> Self {
        let permissions = Permissions::new(documents.clone(), glue.caller(), account_id);
        let locations = Locations::new(documents.clone());
        Self { runtime, glue, permissions, locations, copier, account_id: account_id.to_owned() }
    }

    pub(crate) async fn handle(&self, call: &Call) -> Response<Body> {
        let reply = self.run(call).await;
        if let Err(error) = &reply {
            tracing::debug!(code = error.code, message = error.message, "lake formation request refused");
        }
        to_response(reply)
    }
}
