//! Tests of messages and files. `tests/e2e/recovery/test_encryption.py` checks the format with another library.

use std::collections::BTreeSet;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use crate::Cipher;
use crate::blocks::{BLOCK_LEN, BlockFile, BlockWriter};

fn message(cipher: &Cipher) -> Vec<u8> {
    let mut message = b"a value of some length".to_vec();
    cipher.encrypt(b"here", &mut message, 0);
    message
}

#[test]
fn a_message_needs_its_key_its_context_and_each_of_its_bytes() {
    let (intact, reader) = (message(&Cipher::new([1; 32])), Cipher::new([1; 32]));
    assert_eq!(reader.decrypt(b"here", intact.clone()).expect("intact"), b"a value of some length");
    assert!(reader.decrypt(b"there", intact.clone()).is_err());
    assert!(Cipher::random().decrypt(b"here", intact.clone()).is_err());
    for at in 0..intact.len() {
        let mut changed = intact.clone();
        changed[at] ^= 1;
        assert!(reader.decrypt(b"here", changed).is_err() && reader.decrypt(b"here", intact[..at].to_vec()).is_err());
    }
}

#[test]
fn neither_clones_nor_restarts_repeat_a_key_stream() {
    let (first, restarted) = (Cipher::new([1; 32]), Cipher::new([1; 32]));
    let ciphers = [first.clone(), first, restarted.clone(), restarted];
    assert_eq!(BTreeSet::from(ciphers.map(|cipher| message(&cipher)[..16].to_vec())).len(), 4);
}

#[test]
fn a_file_that_was_cut_anywhere_is_continued() -> io::Result<()> {
    for len in [1, BLOCK_LEN, 3 * BLOCK_LEN + 5] {
        let content: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        let stored = BlockFile { file: tempfile::tempfile()?, cipher: Some(Cipher::random()) };
        for cut in [0, len / 2, len, len + 36] {
            stored.file.set_len(cut)?;
            let (offset, stored_len) = stored.whole_blocks()?;
            (&stored.file).seek(SeekFrom::Start(stored_len))?;
            let mut writer = BlockWriter::new(&stored.file, stored.cipher.clone(), offset);
            writer.write_all(&content[offset as usize..])?;
            writer.finish()?;
            let mut read = vec![0; (stored.content_len()? - len / 4) as usize];
            stored.read_exact_at(&mut read, len / 4)?;
            assert!(read == content[len as usize / 4..] && stored.read_at(&mut [0], len)? == 0);
        }
    }
    Ok(())
}
