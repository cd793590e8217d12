//! The files of a load. Those in a bucket are copied to temporary files, because they are read twice.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use arrow::array::RecordBatchReader;
use arrow::datatypes::{DataType, Field, Schema};
use granary_types::Error;
use ring::digest::{Context, SHA256};
use tempfile::{NamedTempFile, TempPath};

use crate::cli::files::{self, BucketPath, Format, unreadable};
use crate::cli::hex;
use crate::config::Config;

/// The bytes of the hash that are the id of a load.
const ID_BYTES: usize = 16;

/// Directories with these names only repeat the event time.
const TIME_DIRECTORIES: [&str; 6] = ["year", "month", "day", "hour", "date", "dt"];

/// A file with rows.
pub(super) struct Input {
    /// The path or URL.
    pub(super) name: PathBuf,
    format: Format,
    copy: Option<TempPath>,
}

impl Input {
    fn path(&self) -> &Path {
        self.copy.as_deref().unwrap_or(&self.name)
    }

    /// Refuses a file below a directory such as `country=DE` that lacks this column, as Spark's `partitionBy` writes it.
    /// Its rows would be loaded without the value.
    pub(super) fn check_not_partitioned(&self) -> Result<(), Error> {
        let (schema, directories) = (self.read()?.schema(), self.name.parent().into_iter().flatten());
        for (column, _) in directories.filter_map(|directory| directory.to_str()?.split_once('=')) {
            if schema.index_of(column).is_err() && !TIME_DIRECTORIES.contains(&column) {
                let advice = "a load takes no values from paths: write the column into the files";
                return Err(Error::invalid(format!("{} has no column {column:?}, and {advice}", self.name.display())));
            }
        }
        Ok(())
    }

    /// The fields of a CSV file stay texts, and are parsed as the types of their features.
    pub(super) fn read(&self) -> Result<Box<dyn RecordBatchReader + Send>, Error> {
        let texts = |file| {
            let mut reader = csv::Reader::from_reader(file);
            Ok(Schema::new(
                reader.headers()?.iter().map(|name| Field::new(name, DataType::Utf8, true)).collect::<Vec<_>>(),
            ))
        };
        files::read(self.path(), self.format, texts).map_err(|error| unreadable(&self.name, &*error))
    }
}

/// The files that the arguments name, in their order. Those of a directory are sorted.
pub(super) async fn find(arguments: &[PathBuf], config: &Config) -> anyhow::Result<Vec<Input>> {
    let mut inputs = Vec::new();
    for argument in arguments {
        let before = inputs.len();
        match BucketPath::parse(argument, config)? {
            Some(path) => download(path, &mut inputs).await?,
            None if argument.is_dir() => list(argument, &mut inputs).map_err(|error| unreadable(argument, &error))?,
            None => inputs.push(Input { name: argument.clone(), format: Format::of(argument)?, copy: None }),
        }
        if inputs.len() == before {
            return Err(Error::invalid(format!("{} has no .parquet, .arrow or .csv file", argument.display())).into());
        }
    }
    Ok(inputs)
}

/// Whether a path below a directory has no rows of it, as Spark and Hive see it.
fn is_hidden(path: &Path, directory: &Path) -> bool {
    let mut parts = path.strip_prefix(directory).unwrap_or(path).iter();
    parts.any(|part| part.to_string_lossy().starts_with(['.', '_']))
}

/// The files of a Delta table include those that it has removed, so its directory must not be loaded.
fn refuse_table(path: &Path) -> io::Result<()> {
    match path.iter().any(|part| part == "_delta_log") {
        true => Err(io::Error::other("it is a Delta table, whose directory also has removed rows: export it first")),
        false => Ok(()),
    }
}

fn list(directory: &Path, inputs: &mut Vec<Input>) -> io::Result<()> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    for path in paths {
        refuse_table(path.strip_prefix(directory).unwrap_or(&path))?;
        if is_hidden(&path, directory) {
            continue;
        }
        match path.is_dir() {
            true => list(&path, inputs)?,
            false => {
                inputs.push(Input { format: Format::of(&path).map_err(io::Error::other)?, name: path, copy: None })
            }
        }
    }
    Ok(())
}

async fn download(path: BucketPath, inputs: &mut Vec<Input>) -> anyhow::Result<()> {
    let mut objects = path.list().await?;
    objects.iter().try_for_each(|object| refuse_table(&object.name)).map_err(|error| unreadable(&path.name, &error))?;
    objects.retain(|object| !is_hidden(&object.name, &path.name));
    if objects.is_empty() && Format::of(&path.name).is_ok() {
        objects.push(path);
    }
    for object in objects {
        let (format, mut copy) = (Format::of(&object.name)?, NamedTempFile::new()?);
        object.download(&mut copy).await?;
        inputs.push(Input { name: object.name, format, copy: Some(copy.into_temp_path()) });
    }
    Ok(())
}

/// The id of a load of these files, whatever their names are: the start of the SHA-256 of their SHA-256s, in order.
pub(super) fn hash(inputs: &[Input]) -> Result<String, Error> {
    let (mut all, mut buffer) = (Context::new(&SHA256), vec![0; 1 << 20]);
    for input in inputs {
        let mut hash_file = || {
            let (mut file, mut hash) = (File::open(input.path())?, Context::new(&SHA256));
            while let len @ 1.. = file.read(&mut buffer)? {
                hash.update(&buffer[..len]);
            }
            io::Result::Ok(hash.finish())
        };
        all.update(hash_file().map_err(|error| unreadable(&input.name, &error))?.as_ref());
    }
    Ok(hex::encode(&all.finish().as_ref()[..ID_BYTES]))
}
