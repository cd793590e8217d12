//! Lake Formation's operations: REST-JSON, `POST /<Operation>`. `grants.rs` has those on permissions.

use granary_api::aws::Call;
use granary_auth::{Action, Resource};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::LakeFormation;
use crate::access::{self, NO_RESOURCE, audited};
use crate::identity;
use crate::json::{AwsError, JsonResult, epoch_seconds, paginate, parse_body};
use crate::registered_locations::{RegisteredLocation, bucket_and_prefix};
use crate::table_permissions::{Administrators, EVERYBODY, open_to_everybody};

/// The most items of a page, as on AWS.
const PAGE_MAX: usize = 1_000;
/// The default number of items on a page.
const PAGE: usize = 100;
/// The most administrators, as on AWS.
const ADMINISTRATORS_MAX: usize = 30;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Principal {
    pub(super) data_lake_principal_identifier: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Condition {
    field: String,
    comparison_operator: String,
    string_value_list: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LakeSettings {
    data_lake_admins: Vec<Principal>,
    read_only_admins: Vec<Principal>,
    create_database_default_permissions: Option<Value>,
    create_table_default_permissions: Option<Value>,
}

/// The members of all operations. Each operation checks those that it needs.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct LakeFormationRequest {
    catalog_id: Option<String>,
    resource_arn: Option<String>,
    role_arn: Option<String>,
    use_service_linked_role: Option<bool>,
    with_federation: Option<bool>,
    hybrid_access_enabled: Option<bool>,
    with_privileged_access: Option<bool>,
    filter_condition_list: Vec<Condition>,
    pub(super) principal: Option<Principal>,
    pub(super) resource: Option<Map<String, Value>>,
    pub(super) resource_type: Option<String>,
    pub(super) permissions: Vec<String>,
    pub(super) permissions_with_grant_option: Vec<String>,
    pub(super) condition: Option<Value>,
    data_lake_settings: Option<LakeSettings>,
    pub(super) next_token: Option<String>,
    max_results: Option<usize>,
}

impl LakeFormationRequest {
    pub(super) fn page_size(&self) -> usize {
        self.max_results.unwrap_or(PAGE).clamp(1, PAGE_MAX)
    }
}

pub(super) fn invalid(message: impl Into<String>) -> AwsError {
    AwsError::new("InvalidInputException", message)
}

pub(super) fn not_found(message: impl Into<String>) -> AwsError {
    AwsError::new("EntityNotFoundException", message)
}

pub(super) fn store_failed(error: &object_store::Error) -> AwsError {
    AwsError::internal("InternalServiceException", error)
}

/// Accepts the principals that can be granted permissions: IAM roles and users of any account, accounts, and all
/// principals of an account.
pub(super) fn check_principal(text: &str) -> Result<(), AwsError> {
    let is_account = |text: &str| text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit());
    let of_iam = || {
        let (partition, rest) = text.strip_prefix("arn:")?.split_once(":iam::")?;
        let (account, resource) = rest.split_once(':')?;
        let named = ["role/", "user/"].iter().find_map(|kind| resource.strip_prefix(kind))?;
        (partition.starts_with("aws") && is_account(account) && !named.is_empty()).then_some(())
    };
    let fits = text.chars().count() <= 255
        && (is_account(text) || text.strip_suffix(":IAMPrincipals").is_some_and(is_account) || of_iam().is_some());
    if fits {
        return Ok(());
    }
    Err(invalid(format!(
        "Granary grants to IAM roles and users, to accounts (12 digits) and to <account>:IAMPrincipals; {text:?} is none of these"
    )))
}

impl LakeFormation {
    pub(super) async fn run(&self, call: &Call) -> JsonResult {
        let name = call.uri.path().trim_matches('/');
        let unknown = || AwsError::unknown_operation(&format!("LakeFormation.{name}"));
        let action = access::action("lakeformation", name).ok_or_else(unknown)?;
        let (caller, resource) = (self.glue.caller(), Resource::Aws(NO_RESOURCE));
        if ["Describe", "Get", "List"].iter().any(|verb| name.starts_with(verb)) {
            caller.authorize(action, resource)?;
            return self.dispatch(action, call).await;
        }
        let entry = caller.authorize_change(action, resource, parse_body(call).unwrap_or_default())?;
        audited(entry, self.dispatch(action, call).await)
    }

    async fn dispatch(&self, action: Action, call: &Call) -> JsonResult {
        let request: LakeFormationRequest = parse_body(call)?;
        self.check_catalog(request.catalog_id.as_deref())?;
        match action {
            Action::LakeRegisterResource => self.register_resource(&request).await,
            Action::LakeUpdateResource => self.update_resource(&request).await,
            Action::LakeDeregisterResource => self.deregister_resource(&request).await,
            Action::LakeDescribeResource => self.describe_resource(&request).await,
            Action::LakeListResources => self.list_resources(&request).await,
            Action::LakeGrantPermissions => self.enforced(self.grant_permissions(&request).await).await,
            Action::LakeRevokePermissions => self.enforced(self.revoke_permissions(&request).await).await,
            Action::LakeListPermissions => self.list_permissions(&request).await,
            Action::LakeGetDataLakeSettings => self.get_settings().await,
            Action::LakePutDataLakeSettings => self.put_settings(&request).await,
            Action::LakeGetDataLakePrincipal => {
                Ok(json!({ "Identity": identity::caller_arn(self.glue.caller(), &self.account_id) }))
            }
            _ => Err(AwsError::unknown_operation(action.name())),
        }
    }

    /// Makes all readers obey the grants. Also after a refusal, because the call may repeat one that failed here.
    async fn enforced(&self, result: JsonResult) -> JsonResult {
        Box::pin(self.copier.copy()).await?;
        result
    }

    pub(super) fn check_catalog(&self, id: Option<&str>) -> Result<(), AwsError> {
        match id {
            Some(id) if id != self.account_id => Err(not_found(format!("Catalog {id} not found."))),
            _ => Ok(()),
        }
    }

    /// The role with which a location is registered. Only the caller's roles and the roles of feature groups are known
    /// to exist.
    fn registering_role(&self, request: &LakeFormationRequest) -> Result<String, AwsError> {
        if request.use_service_linked_role == Some(true) {
            let role = "aws-service-role/lakeformation.amazonaws.com/AWSServiceRoleForLakeFormationDataAccess";
            return Ok(format!("arn:aws:iam::{}:role/{role}", self.account_id));
        }
        let role = request.role_arn.as_deref().ok_or_else(|| invalid("RoleArn or UseServiceLinkedRole is missing"))?;
        let groups = self.glue.groups()?;
        let named = groups.visible().groups().any(|group| group.role_arn.as_deref() == Some(role));
        if named || identity::iam_arns(self.glue.caller(), &self.account_id).iter().any(|arn| arn == role) {
            return Ok(role.to_owned());
        }
        Err(not_found(format!("Role {role} not found: it is neither the caller's nor a feature group's.")))
    }

    /// The bucket and prefix of the call's location.
    fn location_prefix(&self, request: &LakeFormationRequest) -> Result<String, AwsError> {
        let arn = request.resource_arn.as_deref().ok_or_else(|| invalid("ResourceArn is missing"))?;
        let prefix =
            bucket_and_prefix(arn).ok_or_else(|| invalid(format!("{arn:?} is no arn:aws:s3:::bucket/prefix")))?;
        self.glue.check_location(&format!("s3://{prefix}")).map_err(|error| invalid(format!("{arn:?}: {error}")))?;
        Ok(prefix.to_owned())
    }

    async fn location(&self, prefix: &str) -> Result<RegisteredLocation, AwsError> {
        let found = self.locations.get(prefix).await.map_err(|e| store_failed(&e))?;
        found.ok_or_else(|| not_found(format!("{prefix} is not registered.")))
    }

    async fn register_resource(&self, request: &LakeFormationRequest) -> JsonResult {
        if request.with_privileged_access == Some(true) {
            return Err(invalid("Granary has no privileged access to places: WithPrivilegedAccess must be false"));
        }
        let prefix = self.location_prefix(request)?;
        let location = RegisteredLocation {
            arn: request.resource_arn.as_deref().unwrap_or_default().trim_end_matches('/').to_owned(),
            role_arn: self.registering_role(request)?,
            with_federation: request.with_federation,
            hybrid_access: request.hybrid_access_enabled,
            updated_ms: self.runtime.now_millis(),
        };
        if self.locations.register(&prefix, &location).await.map_err(|e| store_failed(&e))? {
            return Ok(json!({}));
        }
        Err(AwsError::new("AlreadyExistsException", "Resource is already registered"))
    }

    async fn update_resource(&self, request: &LakeFormationRequest) -> JsonResult {
        let prefix = self.location_prefix(request)?;
        let mut location = self.location(&prefix).await?;
        location.role_arn = self.registering_role(request)?;
        location.with_federation = request.with_federation.or(location.with_federation);
        location.hybrid_access = request.hybrid_access_enabled.or(location.hybrid_access);
        location.updated_ms = self.runtime.now_millis();
        self.locations.update(&prefix, &location).await.map_err(|e| store_failed(&e))?;
        Ok(json!({}))
    }

    async fn deregister_resource(&self, request: &LakeFormationRequest) -> JsonResult {
        let prefix = self.location_prefix(request)?;
        if self.locations.deregister(&prefix).await.map_err(|e| store_failed(&e))? {
            return Ok(json!({}));
        }
        Err(not_found(format!("{prefix} is not registered.")))
    }

    async fn describe_resource(&self, request: &LakeFormationRequest) -> JsonResult {
        let location = self.location(&self.location_prefix(request)?).await?;
        Ok(json!({ "ResourceInfo": described(&location) }))
    }

    async fn list_resources(&self, request: &LakeFormationRequest) -> JsonResult {
        let all = self.locations.all().await.map_err(|e| store_failed(&e))?;
        let mut kept = Vec::with_capacity(all.len());
        for location in all {
            let fits = request.filter_condition_list.iter().map(|condition| condition.fits(&location));
            if fits.collect::<Result<Vec<_>, _>>()?.into_iter().all(|fits| fits) {
                kept.push(location);
            }
        }
        let (listed, next) =
            paginate(&kept, |location| &location.arn, request.next_token.as_deref(), request.page_size());
        Ok(json!({ "ResourceInfoList": listed.iter().map(described).collect::<Vec<_>>(), "NextToken": next }))
    }

    async fn get_settings(&self) -> JsonResult {
        let Administrators { administrators, readers } =
            self.permissions.administrators().await.map_err(|e| store_failed(&e))?;
        let principals = |names: Vec<String>| -> Vec<Value> {
            names.into_iter().map(|name| json!({ "DataLakePrincipalIdentifier": name })).collect()
        };
        Ok(json!({ "DataLakeSettings": {
            "DataLakeAdmins": principals(administrators),
            "ReadOnlyAdmins": principals(readers),
            "CreateDatabaseDefaultPermissions": open_to_everybody(),
            "CreateTableDefaultPermissions": open_to_everybody(),
        } }))
    }

    async fn put_settings(&self, request: &LakeFormationRequest) -> JsonResult {
        let settings = request.data_lake_settings.as_ref().ok_or_else(|| invalid("DataLakeSettings is missing"))?;
        let defaults = [&settings.create_database_default_permissions, &settings.create_table_default_permissions];
        if defaults.into_iter().flatten().any(|default| *default != open_to_everybody()) {
            let message =
                format!("every database and table begins with ALL for {EVERYBODY}: revoke it from single tables");
            return Err(invalid(message));
        }
        let names = |principals: &[Principal]| -> Result<Vec<String>, AwsError> {
            if principals.len() > ADMINISTRATORS_MAX {
                return Err(invalid(format!("there are at most {ADMINISTRATORS_MAX} administrators")));
            }
            let names = principals.iter().map(|principal| principal.data_lake_principal_identifier.clone());
            names.map(|name| check_principal(&name).map(|()| name)).collect()
        };
        let administrators = Administrators {
            administrators: names(&settings.data_lake_admins)?,
            readers: names(&settings.read_only_admins)?,
        };
        self.permissions.set_administrators(&administrators).await.map_err(|e| store_failed(&e))?;
        Ok(json!({}))
    }
}

fn described(location: &RegisteredLocation) -> Value {
    json!({
        "ResourceArn": location.arn,
        "RoleArn": location.role_arn,
        "LastModified": epoch_seconds(location.updated_ms),
        "WithFederation": location.with_federation,
        "HybridAccessEnabled": location.hybrid_access,
    })
}

impl Condition {
    fn fits(&self, location: &RegisteredLocation) -> Result<bool, AwsError> {
        let value = match self.field.as_str() {
            "RESOURCE_ARN" => &location.arn,
            "ROLE_ARN" => &location.role_arn,
            other => return Err(invalid(format!("ListResources is not filtered by {other:?}"))),
        };
        let mut texts = self.string_value_list.iter();
        Ok(match self.comparison_operator.as_str() {
            "EQ" | "IN" => texts.any(|text| text == value),
            "NE" => texts.all(|text| text != value),
            "CONTAINS" => texts.any(|text| value.contains(text)),
            "NOT_CONTAINS" => texts.all(|text| !value.contains(text)),
            "BEGINS_WITH" => texts.any(|text| value.starts_with(text)),
            other => return Err(invalid(format!("ListResources does not compare by {other:?}"))),
        })
    }
}
