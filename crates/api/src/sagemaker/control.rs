//! Operations of SageMaker's control plane: JSON 1.1, where `X-Amz-Target` names the operation.

use bytes::Bytes;

use super::{AwsError, Call, SageMakerApi};

/// The operations on feature groups, their features and their tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ControlOperation {
    CreateFeatureGroup,
    DescribeFeatureGroup,
    UpdateFeatureGroup,
    ListFeatureGroups,
    DeleteFeatureGroup,
    DescribeFeatureMetadata,
    UpdateFeatureMetadata,
    AddTags,
    ListTags,
    DeleteTags,
    Search,
}

impl ControlOperation {
    const ALL: [Self; 11] = [
        Self::CreateFeatureGroup,
        Self::DescribeFeatureGroup,
        Self::UpdateFeatureGroup,
        Self::ListFeatureGroups,
        Self::DeleteFeatureGroup,
        Self::DescribeFeatureMetadata,
        Self::UpdateFeatureMetadata,
        Self::AddTags,
        Self::ListTags,
        Self::DeleteTags,
        Self::Search,
    ];

    /// Finds an operation by its name, which follows `SageMaker.` in the target.
    pub(super) fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|operation| operation.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::CreateFeatureGroup => "CreateFeatureGroup",
            Self::DescribeFeatureGroup => "DescribeFeatureGroup",
            Self::UpdateFeatureGroup => "UpdateFeatureGroup",
            Self::ListFeatureGroups => "ListFeatureGroups",
            Self::DeleteFeatureGroup => "DeleteFeatureGroup",
            Self::DescribeFeatureMetadata => "DescribeFeatureMetadata",
            Self::UpdateFeatureMetadata => "UpdateFeatureMetadata",
            Self::AddTags => "AddTags",
            Self::ListTags => "ListTags",
            Self::DeleteTags => "DeleteTags",
            Self::Search => "Search",
        }
    }
}

impl SageMakerApi<'_> {
    pub(super) async fn run_control(&self, operation: ControlOperation, call: &Call) -> Result<Bytes, AwsError> {
        match operation {
            ControlOperation::CreateFeatureGroup => self.create_feature_group(call).await,
            ControlOperation::DescribeFeatureGroup => self.describe_feature_group(call).await,
            ControlOperation::UpdateFeatureGroup => self.update_feature_group(call).await,
            ControlOperation::ListFeatureGroups => self.list_feature_groups(call),
            ControlOperation::DeleteFeatureGroup => self.delete_feature_group(call).await,
            ControlOperation::DescribeFeatureMetadata => self.describe_feature_metadata(call).await,
            ControlOperation::UpdateFeatureMetadata => self.update_feature_metadata(call).await,
            ControlOperation::AddTags => self.add_tags(call).await,
            ControlOperation::ListTags => self.list_tags(call).await,
            ControlOperation::DeleteTags => self.delete_tags(call).await,
            ControlOperation::Search => self.search(call).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_found_by_name() {
        for operation in ControlOperation::ALL {
            assert_eq!(ControlOperation::find(operation.name()), Some(operation));
        }
        assert_eq!(ControlOperation::find("CreateModel"), None);
    }
}
