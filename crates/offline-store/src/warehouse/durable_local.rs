//! An object store on a local disk whose writes survive a power failure.
//!
//! `object_store`'s [`LocalFileSystem`] (0.13.2) never calls fsync. The change log is trimmed after a commit (CL-3), so
//! events would be lost for good if a commit or data file vanished with the page cache. Here a put returns only after
//! the file's bytes, its directory entry and all directories created for it are on disk. The file gets its name after
//! its bytes are on disk, so that no reader ever finds a truncated file, even after a crash in between.

use std::collections::HashSet;
use std::fmt;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path as FsPath, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use granary_runtime::Runtime;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result, UploadPart,
};

const STORE: &str = "durable local disk";
/// The most directories that are remembered, with some hundred bytes each. When there are more, all are forgotten,
/// which costs a few syncs.
const SYNCED_MAX: usize = 16_384;

/// The whole file system of this machine, with `/` as its root.
#[derive(Debug, Clone)]
pub(crate) struct DurableLocal {
    inner: Arc<LocalFileSystem>,
    synced: Arc<SyncedDirectories>,
    runtime: Runtime,
}

impl DurableLocal {
    pub(crate) fn new(runtime: Runtime) -> Self {
        Self { inner: Arc::new(LocalFileSystem::new()), synced: Arc::default(), runtime }
    }

    #[expect(clippy::disallowed_methods, reason = "the offline store runs outside of simulated time")]
    async fn put_durably(&self, location: &Path, payload: PutPayload, mode: PutMode) -> Result<PutResult> {
        let target = self.inner.path_to_filesystem(location)?;
        let staged = self.staged(&target);
        let (location, synced) = (location.to_string(), self.synced.clone());
        let work = move || write(&target, &staged, &payload, &mode, &synced);
        let written = tokio::task::spawn_blocking(work).await;
        written.map_err(|source| generic(source.into()))?.map_err(|source| match source.kind() {
            ErrorKind::AlreadyExists => Error::AlreadyExists { path: location, source: source.into() },
            ErrorKind::PermissionDenied => Error::PermissionDenied { path: location, source: source.into() },
            _ => generic(source.into()),
        })?;
        Ok(PutResult { e_tag: None, version: None })
    }

    /// The objects below `directory` whose paths come after `name` in it. Only the names of the other entries are read.
    /// [`LocalFileSystem`] would convert each to a path, and the end of a table's log is listed for every flush and
    /// query.
    async fn list_after(&self, directory: &Path, name: String) -> Result<Vec<ObjectMeta>> {
        let (path, offset) = (self.inner.path_to_filesystem(directory)?, directory.clone().join(name.as_str()));
        let mut objects = Vec::new();
        for (entry, is_directory) in on_disk(move || entries_after(&path, &name)).await? {
            let Ok(path) = Path::parse(format!("{directory}/{entry}")) else { continue };
            if is_directory {
                objects.extend(self.inner.list_with_offset(Some(&path), &offset).try_collect::<Vec<_>>().await?);
            } else if !is_staged(&entry) {
                match self.inner.head(&path).await {
                    Err(Error::NotFound { .. }) => {}
                    found => objects.push(found?),
                }
            }
        }
        Ok(objects)
    }

    /// A new name next to `target` for a file that is not complete yet. `LocalFileSystem` hides names that end in `#`
    /// and digits, as it does with its own unfinished files.
    fn staged(&self, target: &FsPath) -> PathBuf {
        let mut staged = target.to_owned().into_os_string();
        staged.push(format!("#{}", self.runtime.random_id()));
        staged.into()
    }
}

/// The names of all directories in a directory and of the files after `name`, each with whether it is a directory.
fn entries_after(directory: &FsPath, name: &str) -> std::io::Result<Vec<(String, bool)>> {
    let listing = match fs::read_dir(directory) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(Vec::new()),
        listing => listing?,
    };
    let mut entries = Vec::new();
    for entry in listing {
        let entry = entry?;
        // An entry that was deleted meanwhile has no type.
        let is_directory =
            entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_symlink() && entry.path().is_dir());
        if let Ok(entry) = entry.file_name().into_string()
            && (is_directory || entry.as_str() > name)
        {
            entries.push((entry, is_directory));
        }
    }
    Ok(entries)
}

/// Whether a name is that of a file that is not complete yet.
fn is_staged(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u128>().is_ok())
}

/// Runs blocking disk work on a blocking thread.
#[expect(clippy::disallowed_methods, reason = "the offline store runs outside of simulated time")]
async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|source| generic(source.into()))?.map_err(|source| generic(source.into()))
}

fn generic(source: Box<dyn std::error::Error + Send + Sync>) -> Error {
    Error::Generic { store: STORE, source }
}

/// Writes a file under its staging name, syncs it, gives it its name, and syncs the directory.
fn write(
    target: &FsPath,
    staged: &FsPath,
    payload: &PutPayload,
    mode: &PutMode,
    synced: &SyncedDirectories,
) -> std::io::Result<()> {
    let directory = target.parent().unwrap_or(FsPath::new("/"));
    synced.create(directory)?;
    let named = write_staged(staged, payload).and_then(|()| match mode {
        // A hard link fails if the name is taken. This is the conditional put of table commits.
        PutMode::Create => fs::hard_link(staged, target),
        _ => fs::rename(staged, target),
    });
    if named.is_err() || matches!(mode, PutMode::Create) {
        // The staging name is no longer needed. A crash here leaves a file that no listing shows.
        let _ = fs::remove_file(staged);
    }
    named?;
    sync_directory(directory)
}

fn write_staged(staged: &FsPath, payload: &PutPayload) -> std::io::Result<()> {
    let mut file = File::create_new(staged)?;
    for chunk in payload {
        file.write_all(chunk)?;
    }
    file.sync_all()
}

/// Directories whose entries in their parents are known to be on disk.
#[derive(Debug, Default)]
struct SyncedDirectories(Mutex<HashSet<PathBuf>>);

impl SyncedDirectories {
    /// Creates the missing directories of a path, and syncs the entry of each directory in it, including those that
    /// another process has just created and not synced yet. Costs nothing for a path that was synced before.
    fn create(&self, directory: &FsPath) -> std::io::Result<()> {
        let new: Vec<PathBuf> = {
            let synced = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let known = |ancestor: &&FsPath| !(synced.contains(*ancestor) && ancestor.exists());
            directory.ancestors().take_while(known).map(FsPath::to_owned).collect()
        };
        fs::create_dir_all(directory)?;
        for parent in new.iter().rev().filter_map(|created| created.parent()) {
            match sync_directory(parent) {
                // This process may not even read the directory, so it cannot have created an entry in it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                other => other?,
            }
        }
        let mut synced = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if synced.len() > SYNCED_MAX {
            synced.clear();
        }
        synced.extend(new);
        Ok(())
    }
}

/// Syncs the entries of a directory.
pub(crate) fn sync_directory(directory: &FsPath) -> std::io::Result<()> {
    File::open(directory)?.sync_all()
}

impl fmt::Display for DurableLocal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(STORE)
    }
}

#[async_trait]
impl ObjectStore for DurableLocal {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        if let PutMode::Update(_) = opts.mode {
            return self.inner.put_opts(location, payload, opts).await;
        }
        self.put_durably(location, payload, opts.mode).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        _opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let target = self.inner.path_to_filesystem(location)?;
        let staged = self.staged(&target);
        let synced = Arc::clone(&self.synced);
        let create = {
            let (target, staged) = (target.clone(), staged.clone());
            move || {
                synced.create(target.parent().unwrap_or(FsPath::new("/")))?;
                File::create_new(staged)
            }
        };
        let file = on_disk(create).await?;
        Ok(Box::new(StagedUpload { target, staged, file: Arc::new(file), len: 0, done: false }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let directory = prefix.filter(|prefix| offset.prefix_match(prefix).is_some_and(|below| below.count() == 1));
        let (Some(directory), Some(name)) = (directory, offset.filename()) else {
            return self.inner.list_with_offset(prefix, offset);
        };
        let (store, directory, name) = (self.clone(), directory.clone(), name.to_owned());
        let listing = async move { store.list_after(&directory, name).await };
        stream::once(listing).map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.inner.rename_opts(from, to, options).await
    }
}

/// A multipart upload. The parts are written to a staging file next to the target as they come. The file gets its name
/// when all of them are on disk.
#[derive(Debug)]
struct StagedUpload {
    target: PathBuf,
    staged: PathBuf,
    file: Arc<File>,
    /// The total size of the parts so far, which is the position of the next one.
    len: u64,
    done: bool,
}

#[async_trait]
impl MultipartUpload for StagedUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (file, mut at) = (Arc::clone(&self.file), self.len);
        self.len += data.content_length() as u64;
        Box::pin(on_disk(move || {
            for chunk in &data {
                file.write_all_at(chunk, at)?;
                at += chunk.len() as u64;
            }
            Ok(())
        }))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let (file, staged, target) = (Arc::clone(&self.file), self.staged.clone(), self.target.clone());
        self.done = true;
        on_disk(move || {
            let named = file.sync_all().and_then(|()| fs::rename(&staged, &target));
            if named.is_err() {
                let _ = fs::remove_file(&staged);
            }
            named?;
            sync_directory(target.parent().unwrap_or(FsPath::new("/")))
        })
        .await?;
        Ok(PutResult { e_tag: None, version: None })
    }

    async fn abort(&mut self) -> Result<()> {
        self.done = true;
        let staged = self.staged.clone();
        on_disk(move || fs::remove_file(staged)).await
    }
}

impl Drop for StagedUpload {
    /// An upload that is dropped leaves nothing behind. After a crash its file stays, but no listing shows it.
    fn drop(&mut self) {
        if !self.done {
            let _ = fs::remove_file(&self.staged);
        }
    }
}

/// Removes what puts that were killed have left below a directory. Listings do not show these files. `is_abandoned` gets the name
/// of such a file and the time of its last write, and must not select the file of a put that is under way.
pub(crate) fn remove_staged_files(
    directory: &FsPath,
    is_abandoned: &dyn Fn(&str, SystemTime) -> bool,
) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let removed = entry.metadata().and_then(|file| match file.is_dir() {
            true => remove_staged_files(&entry.path(), is_abandoned),
            false if is_staged(&name) && is_abandoned(&name, file.modified()?) => fs::remove_file(entry.path()),
            false => Ok(()),
        });
        removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Removes the empty directories below `directory` whose name `is_selected`, and those below them. With
/// `is_within_selected`, all of them and `directory` itself. The names of directories stay when their objects are
/// deleted.
pub(crate) fn remove_empty_directories(
    directory: &FsPath,
    is_selected: &dyn Fn(&str) -> bool,
    is_within_selected: bool,
) -> std::io::Result<()> {
    let removed = || {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                let is_within = is_within_selected || is_selected(&entry.file_name().to_string_lossy());
                remove_empty_directories(&entry.path(), is_selected, is_within)?;
            }
        }
        if is_within_selected { fs::remove_dir(directory) } else { Ok(()) }
    };
    removed().or_else(|error| {
        if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) { Ok(()) } else { Err(error) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names_in(directory: &FsPath) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry"));
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    #[tokio::test]
    async fn one_of_several_racing_creations_wins_and_no_staging_file_stays() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = DurableLocal::new(Runtime::system());
        let location = Path::from_absolute_path(directory.path().join("deep/below/it")).expect("a path");
        let creations = (0..8_u8)
            .map(|content| store.put_opts(&location, PutPayload::from(vec![content; 100]), PutMode::Create.into()));
        let results = futures::future::join_all(creations).await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1);
        assert!(
            results
                .iter()
                .flat_map(|result| result.as_ref().err())
                .all(|error| matches!(error, Error::AlreadyExists { .. }))
        );
        assert_eq!(names_in(&directory.path().join("deep/below")), ["it"]);
        let won = results.iter().position(Result::is_ok).expect("one won");
        let content = store.get(&location).await.expect("there").bytes().await.expect("readable");
        assert_eq!(content, vec![u8::try_from(won).expect("small"); 100]);
    }

    #[tokio::test]
    async fn a_listing_with_an_offset_must_equal_that_of_the_library() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = DurableLocal::new(Runtime::system());
        let log = Path::from_absolute_path(directory.path().join("log")).expect("a path");
        let sorted = async |store: &dyn ObjectStore, offset: &str| {
            let listing = store.list_with_offset(Some(&log), &log.clone().join(offset));
            let mut objects: Vec<ObjectMeta> = listing.try_collect().await.expect("a listing");
            objects.sort_by(|one, other| one.location.cmp(&other.location));
            objects
        };
        assert_eq!(sorted(&store, "1").await, [], "the directory does not exist");
        for name in ["1.json", "2", "2.json", "3/a", "0/b", "_last"] {
            store.put(&Path::from(format!("{log}/{name}")), "x".into()).await.expect("put");
        }
        fs::write(directory.path().join("log/4.json#17"), "incomplete").expect("written");
        for (offset, count) in [("0", 6), ("2", 3), ("3", 2), ("z", 0)] {
            let listed = sorted(&store, offset).await;
            assert_eq!((listed.len(), &listed), (count, &sorted(store.inner.as_ref(), offset).await), "{offset}");
        }
    }

    #[tokio::test]
    async fn a_multipart_upload_becomes_visible_only_when_it_is_complete() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = DurableLocal::new(Runtime::system());
        let location = Path::from_absolute_path(directory.path().join("it")).expect("a path");
        let mut upload = store.put_multipart(&location).await.expect("begun");
        upload.put_part("one ".into()).await.expect("taken");
        upload.put_part("two".into()).await.expect("taken");
        assert!(!directory.path().join("it").exists());
        upload.complete().await.expect("put");
        let content = store.get(&location).await.expect("there").bytes().await.expect("readable");
        assert_eq!(content, "one two");
        let mut dropped = store.put_multipart(&location).await.expect("begun");
        dropped.put_part("three".into()).await.expect("taken");
        drop(dropped);
        assert_eq!(names_in(directory.path()), ["it"]);
        fs::remove_dir_all(directory.path()).expect("gone");
        store.put(&location, "again".into()).await.expect("directories are created again");
    }
}
