//! Chooses where a new group's offline store is located and what its table is called in the data catalog.
//!
//! The names are those that SageMaker gives. The router resolves them and writes them into the command, because the
//! meta group knows neither account nor region. The meta group checks the location again when it applies the command
//! ([`check_uri`]), and rejects a location that another group uses.

use granary_proto::internal::CreateGroup;
use granary_proto::v1;
use granary_types::Error;
use granary_types::feature_group::check_name;
use granary_types::names::fold_case;

/// The longest S3 URI that a request may have, in bytes. A resolved URI is longer by account, region and name.
const URI_LEN_MAX: usize = 1_024;
const RESOLVED_SUFFIX_LEN_MAX: usize = 256;
const CATALOG: &str = "AwsDataCatalog";
const DATABASE: &str = "sagemaker_featurestore";
/// The longest name of a catalog, database or table.
const CATALOG_NAME_LEN_MAX: usize = 255;
/// The directories of Granary's own objects in a warehouse, such as Glue's tables and Lake Formation's grants.
const RESERVED_DIRECTORIES: [&str; 2] = ["_granary", "_granary_probe"];
/// The schemas that SQL has whatever the groups are. They would hide a database of the same name.
const RESERVED_DATABASES: [&str; 2] = ["feature_groups", "information_schema"];

/// Deployment defaults for what a request leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfflineDefaults {
    /// The 12-digit account number in resolved URIs and ARNs.
    pub account: String,
    /// The region in resolved URIs and ARNs.
    pub region: String,
    /// `s3://bucket/prefix` for groups without a location of their own.
    pub s3_uri: String,
}

/// Sets `resolved_uri` and `data_catalog` of a command from its request and `now_ms`, and sets the request's URI and
/// granularity to their defaults if it has none. Clears `resolved_uri` and `data_catalog` for a group without an
/// offline store.
///
/// The names contain the second of creation: the location is
/// `{s3_uri}/{account}/sagemaker/{region}/offline-store/{name}-{s}/data`, and the table is `{name}_{s}` in lower case
/// with `_` for `-`. If another group already has these names, applying the command fails with `Unavailable`; resolve
/// again with a later `now_ms`.
///
/// # Errors
/// `Invalid` for a bad name, URI or granularity, for a data catalog name that is too long or reserved, and for an
/// Iceberg table without a table in the data catalog.
pub fn resolve_offline(command: &mut CreateGroup, defaults: &OfflineDefaults) -> Result<(), Error> {
    let created_s = command.now_ms / 1_000;
    let request = command.request.as_mut().ok_or_else(|| Error::invalid("a feature group needs a description"))?;
    command.resolved_uri = String::new();
    command.data_catalog = None;
    let Some(offline) = request.offline.as_mut() else { return Ok(()) };

    check_name("feature group", &request.name)?;
    if offline.s3_uri.is_empty() {
        offline.s3_uri.clone_from(&defaults.s3_uri);
    }
    offline.set_granularity(match v1::Granularity::try_from(offline.granularity) {
        Ok(v1::Granularity::Unspecified) if offline.table_format == "Iceberg" => v1::Granularity::Day,
        Ok(v1::Granularity::Unspecified) => v1::Granularity::Month,
        Ok(granularity) => granularity,
        Err(_) => return Err(Error::invalid("granularity must be hour, day or month")),
    });
    if offline.s3_uri.len() > URI_LEN_MAX {
        return Err(Error::invalid(format!("S3Uri has more than {URI_LEN_MAX} characters")));
    }
    // Not in `check_uri`: the meta group must still accept the commands that are in its log.
    let is_reserved = |part: &&str| RESERVED_DIRECTORIES.iter().any(|name| name.eq_ignore_ascii_case(part));
    if let Some(part) = offline.s3_uri.split('/').find(is_reserved) {
        return Err(Error::invalid(format!("S3Uri has a part that is reserved for Granary's own objects: {part:?}")));
    }
    command.resolved_uri = format!(
        "{}/{}/sagemaker/{}/offline-store/{}-{created_s}/data",
        offline.s3_uri.trim_end_matches('/'),
        defaults.account,
        defaults.region,
        request.name,
    );
    check_uri("S3Uri", &command.resolved_uri)?;
    command.data_catalog = resolve_data_catalog(&request.name, offline, created_s)?;
    Ok(())
}

/// Returns the names in the data catalog. A request can disable the table and can name it, as in SageMaker: a disabled
/// table without names has no entry; otherwise missing names get their defaults.
fn resolve_data_catalog(
    group: &str,
    offline: &v1::OfflineConfig,
    created_s: u64,
) -> Result<Option<v1::DataCatalog>, Error> {
    if offline.table_format == "Iceberg" && offline.disable_glue_table_creation {
        return Err(Error::invalid("TableFormat Iceberg requires DisableGlueTableCreation to be false"));
    }
    let given = match &offline.data_catalog {
        None if offline.disable_glue_table_creation => return Ok(None),
        given => given.clone().unwrap_or_default(),
    };
    for (field, name) in [("TableName", &given.table), ("Catalog", &given.catalog), ("Database", &given.database)] {
        if name.len() > CATALOG_NAME_LEN_MAX {
            return Err(Error::invalid(format!("{field} has more than {CATALOG_NAME_LEN_MAX} characters")));
        }
    }
    if RESERVED_DATABASES.contains(&fold_case(&given.database).as_str()) {
        return Err(Error::invalid(format!("Database {:?} is reserved for SQL: choose another name", given.database)));
    }
    check_table_name(&given.table)?;
    let or = |given: String, usual: &dyn Fn() -> String| if given.is_empty() { usual() } else { given };
    Ok(Some(v1::DataCatalog {
        catalog: or(given.catalog, &|| CATALOG.to_owned()),
        database: or(given.database, &|| DATABASE.to_owned()),
        table: or(given.table, &|| format!("{}_{created_s}", group.replace('-', "_").to_ascii_lowercase())),
    }))
}

/// Refuses a name that SQL would take for a part of another table, as it does `users$history` and `users@v3`.
///
/// # Errors
/// `Invalid`.
pub fn check_table_name(name: &str) -> Result<(), Error> {
    let folded = fold_case(name);
    if folded.contains('@')
        || ["$events", "$history", "$latest", "$raw", "$statistics"].iter().any(|suffix| folded.ends_with(suffix))
    {
        return Err(Error::invalid(format!(
            "a table's name has no @, and does not end in $events, $history, $latest, $raw or $statistics: {name:?}"
        )));
    }
    Ok(())
}

/// Checks that a URI has the form `(https|s3)://([^/]+)/?(.*)` and that its path has no empty segment, `.` or `..`. On
/// a local disk the path becomes a directory below the warehouse's root, which it must not leave.
///
/// # Errors
/// `Invalid`, naming `what`.
pub fn check_uri(what: &str, uri: &str) -> Result<(), Error> {
    let path = uri.strip_prefix("s3://").or_else(|| uri.strip_prefix("https://"));
    let plain = |segment: &str| {
        !matches!(segment, "" | "." | "..") && !segment.contains('\\') && !segment.chars().any(char::is_control)
    };
    let fits = path.is_some_and(|path| path.strip_suffix('/').unwrap_or(path).split('/').all(plain));
    if !fits || uri.len() > URI_LEN_MAX + RESOLVED_SUFFIX_LEN_MAX {
        return Err(Error::invalid(format!("{what} must be s3://bucket/prefix without empty, . or .. parts: {uri:?}")));
    }
    Ok(())
}
