//! Reads and writes the `.sql` files below a directory.
//!
//! A file that is overlooked would make `--prune` drop its definitions. So symbolic links are followed, and whatever
//! cannot be read is an error. Only names that begin with a dot are skipped.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use granary_proto::v1::DefinitionFile;
use granary_types::feature_group::check_name;
use granary_types::{Error, ErrorKind};

/// The most levels of directories. A cycle of symbolic links ends here.
const DEPTH_MAX: usize = 16;
/// The most SQL that the server takes in one request.
const MEBIBYTES_MAX: u64 = 8;

/// The files, sorted by their paths, which begin with `directory`.
///
/// # Errors
/// `Invalid` if all files are blank, or a file cannot be read as text; `LimitExceeded`.
pub(super) fn read(directory: &Path) -> Result<Vec<DefinitionFile>, Error> {
    let (mut files, mut bytes) = (Vec::new(), 0);
    for path in sql_paths(directory)? {
        bytes += fs::metadata(&path).map_err(|error| failed("read", &path, &error))?.len();
        if bytes > MEBIBYTES_MAX << 20 {
            let message = format!(
                "the .sql files have more than {MEBIBYTES_MAX} MiB, name a directory that has only definitions: path={}",
                path.display()
            );
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        let sql = fs::read_to_string(&path).map_err(|error| failed("read", &path, &error))?;
        files.push(DefinitionFile { path: path.display().to_string(), sql });
    }
    if files.iter().all(|file| file.sql.trim().is_empty()) {
        return Err(Error::invalid(format!(
            "no .sql file with a statement was found: name another directory, or run `granary init` or `granary export`: \
             directory={}",
            directory.display()
        )));
    }
    Ok(files)
}

/// Writes new files at their paths below `directory`, and returns the whole paths. After an error, removes the files again,
/// because a part of the files would describe another store.
///
/// # Errors
/// `InUse` if the directory has a `.sql` file; `Invalid` if a file cannot be written; `Internal` for a path that is not
/// like `groups/NAME.sql`.
pub(in crate::commands) fn write(directory: &Path, files: &[DefinitionFile]) -> Result<Vec<String>, Error> {
    if let Some(file) = files.iter().find(|file| !is_plain(&file.path)) {
        return Err(Error::new(ErrorKind::Internal, format!("a definition has an unsafe path: path={:?}", file.path)));
    }
    if let Some(path) = sql_paths(directory)?.first() {
        let message = format!("the directory has .sql files already, name another directory: path={}", path.display());
        return Err(Error::new(ErrorKind::InUse, message));
    }
    let mut created = Vec::new();
    for file in files {
        let path = directory.join(&file.path);
        let opened = fs::create_dir_all(path.parent().unwrap_or(directory)).and_then(|()| File::create_new(&path));
        created.extend(opened.is_ok().then(|| path.clone()));
        if let Err(error) = opened.and_then(|mut opened| opened.write_all(file.sql.as_bytes())) {
            for written in &created {
                // The first error is the error to report.
                let _ = fs::remove_file(written);
            }
            return Err(failed("write", &path, &error));
        }
    }
    Ok(created.iter().map(|path| path.display().to_string()).collect())
}

/// Whether a path stays below its directory, and [`read`] finds the file.
fn is_plain(path: &str) -> bool {
    path.strip_suffix(".sql").is_some_and(|names| names.split('/').all(|name| check_name("file", name).is_ok()))
}

/// Sorted, and empty for a directory that does not exist.
fn sql_paths(root: &Path) -> Result<Vec<PathBuf>, Error> {
    let (mut paths, mut directories) = (Vec::new(), vec![(root.to_owned(), 0)]);
    while let Some((directory, depth)) = directories.pop() {
        if depth > DEPTH_MAX {
            let message = format!("directories are nested more than {DEPTH_MAX} deep: path={}", directory.display());
            return Err(Error::new(ErrorKind::LimitExceeded, message));
        }
        let entries = match fs::read_dir(&directory) {
            Err(error) if depth == 0 && error.kind() == io::ErrorKind::NotFound => break,
            entries => entries.map_err(|error| failed("list", &directory, &error))?,
        };
        for entry in entries {
            let entry = entry.map_err(|error| failed("list", &directory, &error))?;
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            let path = entry.path();
            if fs::metadata(&path).map_err(|error| failed("read", &path, &error))?.is_dir() {
                directories.push((path, depth + 1));
            } else if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("sql")) {
                paths.push(path);
            }
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Error {
    Error::invalid(format!("{verb} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_cannot_be_written_leaves_no_files() {
        let root = tempfile::tempdir().expect("a directory");
        let outside = root.path().join("b.sql").display().to_string();
        for second in ["../b.sql", "groups/../../b.sql", outside.as_str(), ".git/b.sql", "b.sh", ".sql", "a.sql"] {
            let files = ["a.sql", second].map(|path| DefinitionFile { path: path.to_owned(), sql: String::new() });
            assert!(write(&root.path().join("features"), &files).is_err(), "{second}");
            assert!(sql_paths(root.path()).expect("a listing").is_empty(), "{second}");
        }
    }
}
