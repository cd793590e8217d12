//! A state machine for tests whose snapshots refer to files. A body is the number of a file with the list of commands, or
//! [`EXPORTED`] and that list.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use granary_consensus::{SnapshotSource, StateMachine};

use crate::list_machine::ListMachine;

const EXPORTED: u64 = 0;
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

#[derive(Debug)]
pub(crate) struct FileMachine {
    list: Arc<ListMachine>,
    dir: PathBuf,
    claimed_bytes: u64,
    last_number: AtomicU64,
    is_imported: AtomicBool,
}

impl FileMachine {
    pub(crate) fn new(list: Arc<ListMachine>, dir: PathBuf, claimed_bytes: u64) -> Self {
        fs::create_dir_all(&dir).unwrap();
        Self { list, dir, claimed_bytes, last_number: AtomicU64::default(), is_imported: AtomicBool::default() }
    }

    fn list_of<'b>(&self, number: u64, body: &'b mut dyn Read) -> io::Result<Box<dyn Read + 'b>> {
        if number == EXPORTED {
            return Ok(Box::new(body));
        }
        Ok(Box::new(File::open(self.dir.join(number.to_string())).map_err(|_| io::ErrorKind::InvalidData)?))
    }
}

impl StateMachine for FileMachine {
    fn apply(&self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        self.list.apply(index, command)
    }

    fn wait_for_capacity(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        self.list.wait_for_capacity()
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        let number = NEXT_NUMBER.fetch_add(1, Ordering::SeqCst);
        self.last_number.store(number, Ordering::SeqCst);
        self.list.snapshot()?.write_to(&mut File::create(self.dir.join(number.to_string()))?)?;
        self.is_imported.store(false, Ordering::SeqCst);
        Ok(Box::new(Reference(number)))
    }

    fn restore(&self, index: u64, body: &mut dyn Read) -> io::Result<()> {
        let number = read_number(body)?;
        self.is_imported.store(number == EXPORTED, Ordering::SeqCst);
        self.list.restore(index, &mut self.list_of(number, body)?)
    }

    fn file_bytes(&self) -> Option<u64> {
        Some(self.claimed_bytes)
    }

    fn export(&self, body: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&EXPORTED.to_be_bytes())?;
        io::copy(&mut self.list_of(read_number(body)?, body)?, out).map(drop)
    }

    fn remove_unused_files(&self, bodies: &mut [Box<dyn Read>]) -> io::Result<()> {
        let kept = bodies.iter_mut().map(|body| read_number(body)).collect::<io::Result<Vec<_>>>()?;
        for file in fs::read_dir(&self.dir)?.flatten() {
            let number = file.file_name().to_str().unwrap().parse().unwrap();
            if !kept.contains(&number) && number != self.last_number.load(Ordering::SeqCst) {
                fs::remove_file(file.path())?;
            }
        }
        Ok(())
    }

    fn wants_snapshot(&self) -> bool {
        self.is_imported.load(Ordering::SeqCst)
    }
}

fn read_number(body: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    body.read_exact(&mut bytes).map(|()| u64::from_be_bytes(bytes))
}

struct Reference(u64);

impl SnapshotSource for Reference {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0.to_be_bytes())
    }
}
