//! The actions that policies permit and forbid, and the Cedar schema that is derived from them.

use std::collections::BTreeSet;
use std::fmt;

use granary_types::{Error, suggest};

/// The types of resources, named as in policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResourceType {
    /// The cluster as a whole.
    Cluster,
    /// A feature group.
    FeatureGroup,
    /// A feature of a group.
    Feature,
    /// A feature service.
    FeatureService,
    /// A connection to Kafka.
    Connection,
    /// A resource of Athena, Glue, S3 or Lake Formation.
    AwsResource,
}

macro_rules! actions {
    ($($action:ident = $iam:literal on $resource:ident in $group:ident,)*) => {
        /// Something that a caller needs a permission for.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Action {
            $(#[doc = concat!("`", $iam, "`")] $action,)*
        }

        impl Action {
            /// All actions.
            pub const ALL: &[Self] = &[$(Self::$action,)*];

            /// The name in IAM documents, with the prefix of its service.
            pub fn iam_name(self) -> &'static str {
                match self { $(Self::$action => $iam,)* }
            }

            /// The type of the resources that it applies to.
            pub fn resource_type(self) -> ResourceType {
                match self { $(Self::$action => ResourceType::$resource,)* }
            }

            /// The name of its group of actions.
            pub fn group(self) -> &'static str {
                match self { $(Self::$action => stringify!($group),)* }
            }
        }
    };
}

actions! {
    GetRecord = "sagemaker:GetRecord" on FeatureGroup in Read,
    BatchGetRecord = "sagemaker:BatchGetRecord" on FeatureGroup in Read,
    ListRecords = "sagemaker:ListRecords" on FeatureGroup in Read,
    ReadHistory = "granary:ReadHistory" on FeatureGroup in Read,
    ReadFeature = "granary:ReadFeature" on Feature in Read,
    RunQuery = "granary:RunQuery" on Cluster in Read,
    PutRecord = "sagemaker:PutRecord" on FeatureGroup in Write,
    BatchWriteRecord = "sagemaker:BatchWriteRecord" on FeatureGroup in Write,
    UpdateRecord = "sagemaker:UpdateRecord" on FeatureGroup in Write,
    DeleteRecord = "sagemaker:DeleteRecord" on FeatureGroup in Write,
    WriteHistory = "granary:WriteHistory" on FeatureGroup in Write,
    WriteFeature = "granary:WriteFeature" on Feature in Write,
    DescribeFeatureGroup = "sagemaker:DescribeFeatureGroup" on FeatureGroup in Describe,
    DescribeFeatureMetadata = "sagemaker:DescribeFeatureMetadata" on FeatureGroup in Describe,
    ListTags = "sagemaker:ListTags" on FeatureGroup in Describe,
    ListFeatureGroups = "sagemaker:ListFeatureGroups" on Cluster in Describe,
    Search = "sagemaker:Search" on Cluster in Describe,
    DescribeFeatureService = "granary:DescribeFeatureService" on FeatureService in Describe,
    ListFeatureServices = "granary:ListFeatureServices" on Cluster in Describe,
    CreateFeatureGroup = "sagemaker:CreateFeatureGroup" on FeatureGroup in Manage,
    UpdateFeatureGroup = "sagemaker:UpdateFeatureGroup" on FeatureGroup in Manage,
    DeleteFeatureGroup = "sagemaker:DeleteFeatureGroup" on FeatureGroup in Manage,
    DropFeatureGroup = "granary:DropFeatureGroup" on FeatureGroup in Manage,
    PurgeRecord = "granary:PurgeRecord" on FeatureGroup in Manage,
    PinHistory = "granary:PinHistory" on FeatureGroup in Manage,
    UpdateFeatureMetadata = "sagemaker:UpdateFeatureMetadata" on FeatureGroup in Manage,
    AddTags = "sagemaker:AddTags" on FeatureGroup in Manage,
    DeleteTags = "sagemaker:DeleteTags" on FeatureGroup in Manage,
    CreateFeatureService = "granary:CreateFeatureService" on FeatureService in Manage,
    SetBaseline = "granary:SetBaseline" on FeatureService in Manage,
    UpdateFeatureService = "granary:UpdateFeatureService" on FeatureService in Manage,
    DeleteFeatureService = "granary:DeleteFeatureService" on FeatureService in Manage,
    PlanDefinitions = "granary:PlanDefinitions" on Cluster in Manage,
    UseConnection = "granary:UseConnection" on Connection in Connect,
    ReadMetrics = "granary:ReadMetrics" on Cluster in Monitor,
    DescribeCluster = "granary:DescribeCluster" on Cluster in Monitor,
    ReadQuotas = "granary:ReadQuotas" on Cluster in Monitor,
    ChangeQuotas = "granary:ChangeQuotas" on Cluster in Administer,
    ChangeCluster = "granary:ChangeCluster" on Cluster in Administer,
    ListAccessKeys = "granary:ListAccessKeys" on Cluster in Administer,
    ChangeAccessKeys = "granary:ChangeAccessKeys" on Cluster in Administer,
    ReadPolicies = "granary:ReadPolicies" on Cluster in Administer,
    ChangePolicies = "granary:ChangePolicies" on Cluster in Administer,
    AthenaStartQueryExecution = "athena:StartQueryExecution" on AwsResource in Athena,
    AthenaStopQueryExecution = "athena:StopQueryExecution" on AwsResource in Athena,
    AthenaGetQueryExecution = "athena:GetQueryExecution" on AwsResource in Athena,
    AthenaBatchGetQueryExecution = "athena:BatchGetQueryExecution" on AwsResource in Athena,
    AthenaListQueryExecutions = "athena:ListQueryExecutions" on AwsResource in Athena,
    AthenaGetQueryResults = "athena:GetQueryResults" on AwsResource in Athena,
    AthenaGetWorkGroup = "athena:GetWorkGroup" on AwsResource in Athena,
    AthenaListWorkGroups = "athena:ListWorkGroups" on AwsResource in Athena,
    AthenaGetDataCatalog = "athena:GetDataCatalog" on AwsResource in Athena,
    AthenaListDataCatalogs = "athena:ListDataCatalogs" on AwsResource in Athena,
    AthenaGetDatabase = "athena:GetDatabase" on AwsResource in Athena,
    AthenaListDatabases = "athena:ListDatabases" on AwsResource in Athena,
    AthenaGetTableMetadata = "athena:GetTableMetadata" on AwsResource in Athena,
    AthenaListTableMetadata = "athena:ListTableMetadata" on AwsResource in Athena,
    GlueGetDatabase = "glue:GetDatabase" on AwsResource in Glue,
    GlueGetDatabases = "glue:GetDatabases" on AwsResource in Glue,
    GlueCreateDatabase = "glue:CreateDatabase" on AwsResource in Glue,
    GlueDeleteDatabase = "glue:DeleteDatabase" on AwsResource in Glue,
    GlueGetTable = "glue:GetTable" on AwsResource in Glue,
    GlueGetTables = "glue:GetTables" on AwsResource in Glue,
    GlueSearchTables = "glue:SearchTables" on AwsResource in Glue,
    GlueCreateTable = "glue:CreateTable" on AwsResource in Glue,
    GlueUpdateTable = "glue:UpdateTable" on AwsResource in Glue,
    GlueDeleteTable = "glue:DeleteTable" on AwsResource in Glue,
    GlueBatchDeleteTable = "glue:BatchDeleteTable" on AwsResource in Glue,
    GlueGetPartitions = "glue:GetPartitions" on AwsResource in Glue,
    S3GetObject = "s3:GetObject" on AwsResource in S3,
    S3PutObject = "s3:PutObject" on AwsResource in S3,
    S3DeleteObject = "s3:DeleteObject" on AwsResource in S3,
    S3AbortMultipartUpload = "s3:AbortMultipartUpload" on AwsResource in S3,
    S3ListBucket = "s3:ListBucket" on AwsResource in S3,
    S3GetBucketLocation = "s3:GetBucketLocation" on AwsResource in S3,
    S3GetObjectTagging = "s3:GetObjectTagging" on AwsResource in S3,
    S3GetBucketTagging = "s3:GetBucketTagging" on AwsResource in S3,
    S3GetBucketVersioning = "s3:GetBucketVersioning" on AwsResource in S3,
    S3GetEncryptionConfiguration = "s3:GetEncryptionConfiguration" on AwsResource in S3,
    S3GetBucketPolicy = "s3:GetBucketPolicy" on AwsResource in S3,
    S3PutBucketPolicy = "s3:PutBucketPolicy" on AwsResource in S3,
    S3DeleteBucketPolicy = "s3:DeleteBucketPolicy" on AwsResource in S3,
    S3CreateBucket = "s3:CreateBucket" on AwsResource in S3,
    S3DeleteBucket = "s3:DeleteBucket" on AwsResource in S3,
    S3ListAllMyBuckets = "s3:ListAllMyBuckets" on AwsResource in S3,
    LakeRegisterResource = "lakeformation:RegisterResource" on AwsResource in LakeFormation,
    LakeUpdateResource = "lakeformation:UpdateResource" on AwsResource in LakeFormation,
    LakeDeregisterResource = "lakeformation:DeregisterResource" on AwsResource in LakeFormation,
    LakeDescribeResource = "lakeformation:DescribeResource" on AwsResource in LakeFormation,
    LakeListResources = "lakeformation:ListResources" on AwsResource in LakeFormation,
    LakeGrantPermissions = "lakeformation:GrantPermissions" on AwsResource in LakeFormation,
    LakeRevokePermissions = "lakeformation:RevokePermissions" on AwsResource in LakeFormation,
    LakeListPermissions = "lakeformation:ListPermissions" on AwsResource in LakeFormation,
    LakeGetDataLakeSettings = "lakeformation:GetDataLakeSettings" on AwsResource in LakeFormation,
    LakePutDataLakeSettings = "lakeformation:PutDataLakeSettings" on AwsResource in LakeFormation,
    LakeGetDataLakePrincipal = "lakeformation:GetDataLakePrincipal" on AwsResource in LakeFormation,
}

impl Action {
    /// The name in policies. Only the actions of AWS's other services have a prefix there.
    pub fn name(self) -> &'static str {
        let name = self.iam_name();
        name.strip_prefix("sagemaker:").or_else(|| name.strip_prefix("granary:")).unwrap_or(name)
    }

    /// Finds an action by its name in policies or in IAM documents.
    pub fn find(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|action| action.name() == name || action.iam_name() == name)
    }

    /// The error for an action that does not exist, which names similar ones.
    pub fn unknown(name: &str) -> Error {
        let existing = suggest::existing_names(name, Self::ALL.iter().map(|action| action.name()));
        Error::invalid(format!("there is no action {name:?}; {existing}"))
    }

    /// Whether its resources are features, which need no permit.
    pub fn is_on_features(self) -> bool {
        self.resource_type() == ResourceType::Feature
    }

    /// Whether it lets a caller raise its own permissions or limits, or endanger the cluster.
    pub fn is_privileged(self) -> bool {
        matches!(
            self,
            Self::ChangeCluster
                | Self::ChangeQuotas
                | Self::ChangePolicies
                | Self::ListAccessKeys
                | Self::ChangeAccessKeys
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// All resources have the same attributes, so that a statement about all actions may read them.
const ENTITY_TYPES: &str = "\
entity Role;
entity User in [Role] { name: String };
entity Cluster, FeatureGroup, FeatureService, Connection, AwsResource
  { name: String, arn: String, lower_case_arn: String } tags String;
entity Feature in [FeatureGroup] { name: String, arn: String, lower_case_arn: String } tags String;

type Request = { source_ip: ipaddr, time: datetime, tls: Bool };

";

/// The schema that policies are validated against, in Cedar's syntax.
pub fn schema_text() -> String {
    let groups: BTreeSet<_> = Action::ALL.iter().map(|action| format!("action {:?};\n", action.group())).collect();
    let actions = Action::ALL.iter().map(|action| {
        let (name, group, resource) = (action.name(), action.group(), action.resource_type());
        format!(
            "action {name:?} in {group:?} appliesTo {{ principal: User, resource: {resource:?}, context: Request }};\n"
        )
    });
    [ENTITY_TYPES.to_owned()].into_iter().chain(groups).chain(actions).collect()
}
