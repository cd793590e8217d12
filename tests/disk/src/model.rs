//! A model of a disk that applies a journal: which changes are durable, and which are still pending.
//!
//! Changes to directories form one sequence over the whole tree, as in the journal of a file system, and a power cut
//! leaves a prefix of it. A sync of a file makes this sequence durable up to the last change that gave the file a name.
//! A sync of a directory does the same up to the last change in this directory. (ext4 commits even more, so the model
//! is stricter.) Contents are pending for each file separately, and a sync of the file makes them durable.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use crate::journal::{Change, Journal, Record};
use crate::tree::{Files, Node};

/// The size of a page, which is written completely or not at all.
pub const PAGE_BYTES: u64 = 4_096;

/// A change to the contents of a file that may not be durable.
#[derive(Debug, Clone)]
pub(crate) enum Pending {
    /// These bytes are written at this offset, at most one page.
    Page(u64, Vec<u8>),
    /// The length is changed.
    Len(u64),
}

/// A file or directory, independent of its name.
#[derive(Debug, Default, Clone)]
struct Inode {
    dir: bool,
    durable: Vec<u8>,
    /// The contents as the process sees them; only kept for [`Model::writing_whole_pages`].
    cached: Vec<u8>,
    /// Changes with the index of their operation in the journal.
    pending: Vec<(usize, Pending)>,
}

/// A change to the names in a directory.
#[derive(Debug, Clone)]
enum NameChange {
    Set(PathBuf, usize),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

/// The state of the disk.
#[derive(Debug)]
pub(crate) struct Model {
    inodes: Vec<Inode>,
    handles: HashMap<u64, usize>,
    /// The names as the process sees them.
    names: BTreeMap<PathBuf, usize>,
    names_before: BTreeMap<PathBuf, usize>,
    /// Changes with the index of their operation in the journal.
    name_changes: Vec<(usize, NameChange)>,
    /// How many of them are durable.
    name_changes_durable: usize,
    root: usize,
    writes_whole_pages: bool,
}

impl Model {
    pub(crate) fn new(before: &Files) -> Self {
        let mut inodes = vec![Inode { dir: true, ..Inode::default() }];
        let mut names = BTreeMap::new();
        for (path, node) in &before.0 {
            let (dir, durable) = match node {
                Node::Dir => (true, Vec::new()),
                Node::File(bytes) => (false, bytes.clone()),
            };
            names.insert(path.clone(), inodes.len());
            inodes.push(Inode { dir, durable, ..Inode::default() });
        }
        let names_before = names.clone();
        Self {
            inodes,
            handles: HashMap::new(),
            names,
            names_before,
            name_changes: Vec::new(),
            name_changes_durable: 0,
            root: 0,
            writes_whole_pages: false,
        }
    }

    /// The same disk behind a page cache: a write that reaches the disk brings along the earlier writes to its page.
    pub(crate) fn writing_whole_pages(mut self) -> Self {
        self.inodes.iter_mut().for_each(|inode| inode.cached.clone_from(&inode.durable));
        Self { writes_whole_pages: true, ..self }
    }

    /// Applies the operation at `index` of the journal. After a failed sync, `survives` decides for each change that it
    /// covered whether the change reached the disk. No later sync covers these changes again.
    pub(crate) fn apply(&mut self, index: usize, record: &Record, survives: &mut dyn FnMut(usize) -> bool) {
        match &record.change {
            Change::Open { path, created, truncated } => self.open(index, record.handle, path, *created, *truncated),
            Change::Write { offset, data } => self.write(index, record.handle, *offset, data),
            Change::Truncate { len } => self.pending(index, record.handle, Pending::Len(*len)),
            Change::Sync { begin, done } => self.sync(record.handle, *begin, *done, survives),
            Change::Rename { from, to } => self.name(index, NameChange::Rename(from.clone(), to.clone())),
            Change::Unlink(path) | Change::RemoveDir(path) => self.name(index, NameChange::Remove(path.clone())),
            Change::MakeDir(path) => self.make(index, path, true),
            Change::SyncRange | Change::Note(_) => {}
        }
    }

    fn open(&mut self, index: usize, handle: u64, path: &Path, created: bool, truncated: bool) {
        if created {
            self.make(index, path, false);
        }
        let inode = if path.as_os_str().is_empty() { Some(self.root) } else { self.names.get(path).copied() };
        let inode = inode.unwrap_or_else(|| panic!("{} was opened but never made", path.display()));
        self.handles.insert(handle, inode);
        if truncated && !created {
            self.pending(index, handle, Pending::Len(0));
        }
    }

    fn make(&mut self, index: usize, path: &Path, dir: bool) {
        self.inodes.push(Inode { dir, ..Inode::default() });
        self.name(index, NameChange::Set(path.to_owned(), self.inodes.len() - 1));
    }

    fn name(&mut self, index: usize, name_change: NameChange) {
        name_change.apply(&mut self.names);
        self.name_changes.push((index, name_change));
    }

    fn write(&mut self, index: usize, handle: u64, offset: u64, data: &[u8]) {
        let page = PAGE_BYTES;
        let mut at = 0;
        while at < data.len() {
            let start = offset + at as u64;
            let page_rest = usize::try_from(page - start % page).expect("a page");
            let end = data.len().min(at + page_rest);
            self.pending(index, handle, Pending::Page(start, data[at..end].to_vec()));
            at = end;
        }
    }

    fn pending(&mut self, index: usize, handle: u64, mut change: Pending) {
        let inode = &mut self.inodes[self.handles[&handle]];
        if self.writes_whole_pages {
            change.apply(&mut inode.cached);
            if let Pending::Page(offset, _) = change {
                let start = offset - offset % PAGE_BYTES;
                let page = inode.cached.iter().skip(size(start)).take(size(PAGE_BYTES));
                change = Pending::Page(start, page.copied().collect());
            }
        }
        inode.pending.push((index, change));
    }

    fn sync(&mut self, handle: u64, begin: u64, done: bool, survives: &mut dyn FnMut(usize) -> bool) {
        let id = self.handles[&handle];
        let covered = |index: usize| (index as u64) < begin;
        let inode = &mut self.inodes[id];
        let pending = std::mem::take(&mut inode.pending);
        let (reached, waiting): (Vec<_>, Vec<_>) = pending.into_iter().partition(|(index, _)| covered(*index));
        inode.pending = waiting;
        for (index, change) in reached {
            if done || survives(index) {
                change.apply(&mut inode.durable);
            }
        }
        if done {
            let last = self
                .name_changes
                .iter()
                .rposition(|(index, name_change)| covered(*index) && self.makes_durable(name_change, id));
            self.name_changes_durable = self.name_changes_durable.max(last.map_or(0, |last| last + 1));
        }
    }

    /// Whether a sync of the inode makes this change to names durable.
    fn makes_durable(&self, name_change: &NameChange, id: usize) -> bool {
        let path_now = self.names.iter().find(|(_, named)| **named == id).map(|(path, _)| path.as_path());
        let is_dir = self.inodes[id].dir;
        let dir = if id == self.root { Some(Path::new("")) } else { path_now.filter(|_| is_dir) };
        let within = |path: &Path| dir.is_some() && path.parent() == dir;
        match name_change {
            NameChange::Set(path, named) => *named == id || within(path),
            NameChange::Remove(path) => within(path),
            NameChange::Rename(from, to) => path_now == Some(to.as_path()) || within(from) || within(to),
        }
    }

    /// The number of changes to names, and how many of them are durable.
    pub(crate) fn name_changes(&self) -> (usize, usize) {
        (self.name_changes.len(), self.name_changes_durable)
    }

    /// The number of changes to names before the operation at `index`.
    pub(crate) fn name_changes_before(&self, index: usize) -> usize {
        self.name_changes.partition_point(|(at, _)| *at < index)
    }

    /// The files after the first `name_changes` changes to names, with those pending changes to contents that `present`
    /// accepts by their index in the journal.
    pub(crate) fn files_with(&self, name_changes: usize, present: &mut dyn FnMut(usize, &Pending) -> bool) -> Files {
        let mut names = self.names_before.clone();
        for (_, name_change) in self.name_changes.iter().take(name_changes.max(self.name_changes_durable)) {
            name_change.apply(&mut names);
        }
        let node = |id: &usize, present: &mut dyn FnMut(usize, &Pending) -> bool| {
            let inode = &self.inodes[*id];
            if inode.dir {
                return Node::Dir;
            }
            let mut bytes = inode.durable.clone();
            for (index, change) in &inode.pending {
                if present(*index, change) {
                    change.apply(&mut bytes);
                }
            }
            Node::File(bytes)
        };
        Files(names.iter().map(|(path, id)| (path.clone(), node(id, present))).collect())
    }
}

impl Journal {
    /// The files as the process saw them after the first `at` operations, whether synced or not.
    pub fn files(&self, at: usize) -> Files {
        let mut model = Model::new(&self.before);
        for (index, record) in self.records[..at].iter().enumerate() {
            model.apply(index, record, &mut |_| true);
        }
        model.files_with(usize::MAX, &mut |_, _| true)
    }
}

impl Pending {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Len(len) => bytes.resize(size(*len), 0),
            Self::Page(offset, data) => {
                let end = size(*offset) + data.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[size(*offset)..end].copy_from_slice(data);
            }
        }
    }
}

fn size(len: u64) -> usize {
    usize::try_from(len).expect("files of a test fit in memory")
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Set(path, inode) => drop(names.insert(path.clone(), *inode)),
            Self::Remove(path) => drop(names.remove(path)),
            Self::Rename(from, to) => {
                let moved: Vec<_> = names.keys().filter(|path| path.starts_with(from)).cloned().collect();
                for path in moved {
                    let inode = names.remove(&path).expect("just seen");
                    let rest = path.strip_prefix(from).expect("starts with it");
                    // Joining an empty path would add a slash at the end.
                    let path = if rest.as_os_str().is_empty() { to.clone() } else { to.join(rest) };
                    names.insert(path, inode);
                }
            }
        }
    }
}
