//! A disk with fault injection, for tests that run real processes.
//!
//! A small C library is compiled with the system's `cc` and preloaded into a process. It records every operation that
//! changes files below one directory, with its data, in a single order for all threads. It can also make reads and
//! these operations fail, wait or hang, or kill the process. From the recorded journal, [`PowerCut`] builds directories
//! as a power cut may leave them: with everything that was synced and any part of the rest.
//!
//! ```no_run
//! # use std::process::Command;
//! # use granary_test_disk::{Disk, Fault, Op, Order, PowerCut, Shim};
//! # fn main() -> std::io::Result<()> {
//! let shim = Shim::build("/tmp/work".as_ref())?;
//! let disk = Disk::new(&shim, "/tmp/work/data".as_ref(), "/tmp/work/first-run".as_ref())?;
//! disk.set_faults(&[Fault::fail(Op::Sync, 28, "/log/").nth(3).times(1)])?;
//! Command::new("server").envs(disk.envs()).status()?;
//! let journal = disk.journal()?;
//! PowerCut { order: Order::Any, at: journal.len(), seed: 7 }.build(&journal, "/tmp/work/after".as_ref())?;
//! # Ok(())
//! # }
//! ```
//!
//! [`Disk::unrecorded`] only injects faults and records nothing, for processes that run for a long time.
//!
//! Limits:
//!
//! - Only one process may write to the directory at a time, and a [`Disk`] records one of its runs. Files that exist at
//!   [`Disk::new`] count as durable.
//! - Paths are matched by name. The root directory is made canonical, and there must be no symbolic links below it.
//! - A recorded process must not start other processes.
//! - If it is killed, the journal may lack the operation that another thread has just made. If it exits, it does not.
//! - System calls that bypass the C library are trapped, except `io_uring`, which is refused. A test can verify that
//!   nothing was missed by comparing [`Journal::files`] with the directory.
//! - It only works on Linux with glibc, on x86-64 and ARM64.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

mod faults;
mod journal;
mod model;
mod power_cut;
mod tree;

pub use faults::{Fault, Op, errno};
pub use journal::{Change, Journal, Record};
pub use model::PAGE_BYTES;
pub use power_cut::{Order, PowerCut};
pub use tree::{Files, Node};

const SOURCE: &str = include_str!("shim.c");
const ROOT: &str = "GRANARY_DISK_ROOT";
const JOURNAL: &str = "GRANARY_DISK_JOURNAL";
const CONTROL: &str = "GRANARY_DISK_CONTROL";
const TRIGGERED_FAULTS: &str = "GRANARY_DISK_TRIGGERED_FAULTS";

/// The compiled library. Build it once per test and use it for any number of disks.
#[derive(Debug, Clone)]
pub struct Shim(PathBuf);

impl Shim {
    /// Compiles the library into the directory `work`.
    ///
    /// # Errors
    /// When there is no `cc` or it fails.
    pub fn build(work: &Path) -> io::Result<Self> {
        fs::create_dir_all(work)?;
        let (source, library) = (work.join("disk-shim.c"), work.join("disk-shim.so"));
        fs::write(&source, SOURCE)?;
        let output = Command::new("cc")
            .args(["-O1", "-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .args(["-ldl", "-lpthread"])
            .output()?;
        if output.status.success() {
            return Ok(Self(fs::canonicalize(library)?));
        }
        Err(io::Error::other(format!("cc: {}", String::from_utf8_lossy(&output.stderr))))
    }
}

/// The disk of one recorded run of a process, or of any number of runs without a record.
#[derive(Debug)]
pub struct Disk {
    shim: Shim,
    root: PathBuf,
    control: PathBuf,
    triggered_faults: PathBuf,
    /// The path of the journal, and the files before the run.
    recorded: Option<(PathBuf, Files)>,
}

impl Disk {
    /// Starts with the current files below `root`, which is created if it is missing. The journal, the control file and
    /// the list of triggered faults are stored at `run` with different extensions, outside of `root`.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn new(shim: &Shim, root: &Path, run: &Path) -> io::Result<Self> {
        let mut disk = Self::unrecorded(shim, root, run)?;
        let journal = run.with_extension("journal");
        fs::write(&journal, b"")?;
        disk.recorded = Some((journal, Files::read(&disk.root)?));
        Ok(disk)
    }

    /// Like [`Self::new`], but only injects faults and records nothing. Any number of processes can run one after the
    /// other, for any time.
    ///
    /// # Errors
    /// When the directory cannot be created.
    pub fn unrecorded(shim: &Shim, root: &Path, run: &Path) -> io::Result<Self> {
        fs::create_dir_all(root)?;
        let root = fs::canonicalize(root)?;
        let (control, triggered_faults) = (run.with_extension("control"), run.with_extension("triggered-faults"));
        fs::write(&triggered_faults, b"")?;
        let disk = Self { shim: shim.clone(), root, control, triggered_faults, recorded: None };
        disk.set_faults(&[])?;
        Ok(disk)
    }

    /// The root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The environment variables that attach a process to this disk.
    pub fn envs(&self) -> Vec<(OsString, OsString)> {
        let mut pairs = vec![
            ("LD_PRELOAD", &self.shim.0),
            (ROOT, &self.root),
            (CONTROL, &self.control),
            (TRIGGERED_FAULTS, &self.triggered_faults),
        ];
        pairs.extend(self.recorded.iter().map(|(journal, _)| (JOURNAL, journal)));
        pairs.into_iter().map(|(name, path)| (name.into(), path.into())).collect()
    }

    /// The faults that were triggered since [`Self::new`], one line each: the action, the operation and the path.
    /// Operations that wait are listed when they start to wait.
    ///
    /// # Errors
    /// When the list cannot be read.
    pub fn triggered_faults(&self) -> io::Result<Vec<String>> {
        Ok(fs::read_to_string(&self.triggered_faults)?.lines().map(str::to_owned).collect())
    }

    /// Replaces the faults, even while a process is running. They apply from its next operation on, and count from
    /// there.
    ///
    /// # Errors
    /// When the control file cannot be written.
    pub fn set_faults(&self, faults: &[Fault]) -> io::Result<()> {
        let draft = self.control.with_extension("control-draft");
        fs::write(&draft, faults.iter().map(Fault::line).collect::<String>())?;
        fs::rename(draft, &self.control)
    }

    /// Returns the journal recorded so far.
    ///
    /// # Errors
    /// When this disk records nothing, or the journal cannot be read or is invalid.
    pub fn journal(&self) -> io::Result<Journal> {
        let recorded = self.recorded.as_ref();
        let (journal, before) = recorded.ok_or_else(|| io::Error::other("this disk is not recorded"))?;
        Journal::read(before.clone(), journal)
    }
}

/// Adds a note to the journal of the calling process, for example what was acknowledged, so that a test knows what a
/// later power cut must not lose. Does nothing if the process is not recorded.
///
/// # Errors
/// When the note cannot be written.
pub fn note(text: &str) -> io::Result<()> {
    match std::env::var_os(ROOT) {
        Some(root) => fs::write(Path::new(&root).join(".note"), text),
        None => Ok(()),
    }
}
