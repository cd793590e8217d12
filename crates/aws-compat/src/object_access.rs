//! The permissions of a caller on objects, which S3, Athena and Glue check before they read or write one for it.
//!
//! | object | needs, in addition to its `s3:` action |
//! |---|---|
//! | in the directory of a feature group | to read: `ReadHistory` and no hidden feature; to change: `WriteHistory` |
//! | in that of a deleted group whose name was used again | an administrator: policies mean the new group |
//! | in such a directory of a group that this cluster does not have | to be an administrator |
//! | named like a result of a query execution | that the execution is the caller's |
//!
//! These rules use the path in the object store, because one object can have two names in S3. They ignore case, as some
//! file systems do.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_auth::{Action, Caller, Operation, Resource};
use granary_catalog::CatalogView;
use granary_query::{authorize_files, count_file_read, may_read_files};
use granary_types::names::fold_case;
use granary_types::{Error, ErrorKind, FeatureGroup};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::documents::Documents;
use crate::execution_id::is_result_of_another;
use crate::object_paths::{ObjectPaths, PathError, S3Uri, is_group_directory};

/// The most files of a user's table that are checked for a query.
const TABLE_FILES_MAX: usize = 100_000;

/// Checks the permissions of one caller, with the feature groups of one moment.
#[derive(Debug)]
pub(crate) struct ObjectAccess {
    caller: Caller,
    documents: Documents,
    paths: Arc<ObjectPaths>,
    catalog: Arc<CatalogView>,
    groups: OnceLock<GroupsByDirectory>,
}

/// The groups, including deleted ones whose name was not used again, by their directories without case.
type GroupsByDirectory = HashMap<String, Vec<Arc<FeatureGroup>>>;

impl ObjectAccess {
    pub(crate) fn new(
        caller: Caller,
        catalog: Arc<CatalogView>,
        documents: Documents,
        paths: Arc<ObjectPaths>,
    ) -> Self {
        Self { caller, documents, paths, catalog, groups: OnceLock::new() }
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Checks an action on an object, or on a bucket if `key` is empty.
    ///
    /// # Errors
    /// `Forbidden`; `Unavailable` if the policies cannot be read.
    pub(crate) fn authorize(&self, action: Action, bucket: &str, key: &str) -> Result<(), Error> {
        let arn = arn(bucket, key);
        self.caller.authorize(action, Resource::Aws(&arn))?;
        match self.paths.object(bucket, key) {
            Ok(path) => self.authorize_path(action, &arn, &path),
            // Without a path there is no object that an operation could reach.
            Err(_) => Ok(()),
        }
    }

    /// Checks the rules of this module for an object or a directory, but not its `s3:` action.
    pub(crate) fn authorize_path(&self, action: Action, arn: &str, path: &Path) -> Result<(), Error> {
        let refuse = |reason| self.caller.refuse(action, Resource::Aws(arn), reason);
        let groups = self.groups_of(path).ok_or_else(|| {
            refuse("it is in the directory of an unknown feature group, or of an earlier one of its name")
        })?;
        for group in groups {
            match action {
                Action::S3GetObject | Action::S3GetObjectTagging | Action::S3ListBucket => {
                    authorize_files(&self.caller, group)?
                }
                _ => _ = self.caller.authorize_operation(Operation::LOAD, Resource::Group(group))?,
            }
        }
        if self.is_foreign_result(path) {
            return Err(refuse("it is the result of somebody else's query"));
        }
        Ok(())
    }

    /// Whether a list may show an object or a directory.
    pub(crate) fn may_list(&self, path: &Path) -> Result<bool, Error> {
        let Some(groups) = self.groups_of(path) else { return Ok(false) };
        for group in groups {
            if !may_read_files(&self.caller, group)? {
                return Ok(false);
            }
        }
        Ok(!self.is_foreign_result(path))
    }

    /// The objects that a list may show.
    pub(crate) fn listed<'a, E: From<Error> + Send + 'a>(
        &'a self,
        objects: BoxStream<'a, Result<ObjectMeta, E>>,
    ) -> BoxStream<'a, Result<ObjectMeta, E>> {
        let check = move |meta: ObjectMeta| self.may_list(&meta.location).map(|may| may.then_some(meta));
        objects.try_filter_map(move |meta| std::future::ready(check(meta).map_err(E::from))).boxed()
    }

    /// Checks that the caller may list a table's location and read every file below it, and returns these files. `None`
    /// for a caller who may read everything.
    pub(crate) async fn table_files(&self, location: &str) -> Result<Option<Vec<ObjectMeta>>, Error> {
        let invalid = |error: PathError| Error::invalid(error.to_string());
        let S3Uri { bucket, key } = S3Uri::parse(location).map_err(invalid)?;
        self.authorize(Action::S3ListBucket, &bucket, "")?;
        if self.may_do_everything() {
            return Ok(None);
        }
        let root = self.paths.bucket(&bucket).map_err(invalid)?;
        let directory = self.paths.table_directory(location).map_err(invalid)?;
        let directory = Path::parse(directory).expect("the text of a path");
        let (mut found, mut files) = (self.documents.store().list(Some(&directory)), Vec::new());
        let location_arn = arn(&bucket, &key);
        while let Some(meta) = found.try_next().await.map_err(|error| store_failed(&error))? {
            let Some(key) = self.paths.key_of(&root, &meta.location) else { continue };
            self.authorize_path(Action::S3GetObject, &location_arn, &meta.location)?;
            self.caller.authorize(Action::S3GetObject, Resource::Aws(&arn(&bucket, &key)))?;
            if files.len() == TABLE_FILES_MAX {
                return Err(Error::invalid(format!("{location} has too many files: limit={TABLE_FILES_MAX}")));
            }
            files.push(meta);
        }
        Ok(Some(files))
    }

    /// Counts a read of an object, or of all objects below a directory, in the usage of the groups whose files that reaches.
    pub(crate) fn count_read(&self, path: &str) {
        let path = fold_case(path);
        let is_within = |inner: &str, outer: &str| {
            inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        for (directory, groups) in self.groups() {
            if is_within(&path, directory) || is_within(directory, &path) {
                groups.iter().for_each(|group| count_file_read(&self.caller, group));
            }
        }
    }

    /// Lake Formation binds administrators too.
    fn may_do_everything(&self) -> bool {
        self.caller.is_unrestricted() && self.catalog.closed_histories.by_feature_group.is_empty()
    }

    fn groups(&self) -> &GroupsByDirectory {
        self.groups.get_or_init(|| groups_by_directory(&self.catalog, &self.paths))
    }

    /// The groups whose directories contain a path; one can be inside another.
    ///
    /// `None` in the directory of any other group. An unknown group may be newer than this process's catalog, be created
    /// later and then adopt the files, or belong to another cluster in the same bucket, whose policies this cluster does
    /// not have.
    fn groups_of(&self, path: &Path) -> Option<Vec<&Arc<FeatureGroup>>> {
        let mut found = Vec::new();
        if self.may_do_everything() {
            return Some(found);
        }
        let path = fold_case(path.as_ref());
        for end in path.match_indices('/').map(|(at, _)| at).chain([path.len()]) {
            match self.groups().get(&path[..end]) {
                Some(groups) => found.extend(groups),
                None if is_group_directory(&path[..end]) && !self.caller.is_unrestricted() => return None,
                None => {}
            }
        }
        Some(found)
    }

    fn is_foreign_result(&self, path: &Path) -> bool {
        is_result_of_another(&self.caller, path.filename().unwrap_or_default())
    }
}

/// The ARN of an object; of a bucket if `key` is empty, and of all buckets if both are.
pub(crate) fn arn(bucket: &str, key: &str) -> String {
    match (bucket, key) {
        ("", "") => "arn:aws:s3:::*".to_owned(),
        (_, "") => format!("arn:aws:s3:::{bucket}"),
        _ => format!("arn:aws:s3:::{bucket}/{key}"),
    }
}

/// The directory of a group has its table in `data`, and Iceberg's `metadata`.
fn groups_by_directory(catalog: &CatalogView, paths: &ObjectPaths) -> GroupsByDirectory {
    let mut groups = GroupsByDirectory::new();
    let superseded = catalog.superseded_groups();
    for group in catalog.groups_with_deleted().filter(|group| !superseded.contains(&group.id)) {
        let url = paths.warehouse().table_url(group).ok();
        let Some(table) = url.and_then(|url| Path::from_url_path(url.path()).ok()) else { continue };
        let table: &str = table.as_ref();
        groups.entry(fold_case(table.strip_suffix("/data").unwrap_or(table))).or_default().push(Arc::clone(group));
    }
    groups
}

fn store_failed(error: &object_store::Error) -> Error {
    Error::new(
        ErrorKind::Unavailable,
        format!("check the permissions on objects: {}", granary_types::with_causes(error)),
    )
}
