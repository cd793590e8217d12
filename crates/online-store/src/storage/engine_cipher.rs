//! The encryption of the pairs in an engine's tree.
//!
//! A stored key is a keyed hash of the slot (4 bytes) and a keyed hash of the whole key (16 bytes). So the cells of a slot
//! stay together, which keeps the writes of a checkpoint local. The stored value is a message of the cell, the key and the
//! cell's length (u32 LE), with the stored key as its context.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use bytes::{Buf, BufMut, Bytes};
use granary_encryption::Cipher;

/// Converts the pairs of one tree.
#[derive(Debug)]
pub(super) struct EngineCipher {
    cipher: Cipher,
    /// The hash of each slot, or 0 before its first use.
    slot_hashes: Vec<AtomicU32>,
}

/// As many as a cluster has slots.
const SLOT_HASHES: u16 = 4_096;

impl EngineCipher {
    pub(super) fn new(cipher: Cipher) -> Self {
        Self { cipher, slot_hashes: (0..SLOT_HASHES).map(|_| AtomicU32::new(0)).collect() }
    }

    pub(super) fn stored_key(&self, key: &[u8]) -> [u8; 20] {
        let slot = u16::from_be_bytes([key[0], key[1]]) % SLOT_HASHES;
        let slot_hash = &self.slot_hashes[usize::from(slot)];
        if slot_hash.load(Relaxed) == 0 {
            slot_hash.store(self.cipher.keyed_hash(&slot.to_be_bytes()).as_slice().get_u32(), Relaxed);
        }
        let mut stored = [0; 20];
        stored[..4].copy_from_slice(&slot_hash.load(Relaxed).to_be_bytes());
        stored[4..].copy_from_slice(&self.cipher.keyed_hash(key));
        stored
    }

    /// The stored form of a change. `None` removes the key.
    pub(super) fn encrypt(&self, key: &[u8], cell: Option<&[u8]>) -> (Bytes, Option<Bytes>) {
        let stored_key = self.stored_key(key);
        let value = cell.map(|cell| {
            let mut value = Vec::with_capacity(cell.len() + key.len() + size_of::<u32>() + Cipher::OVERHEAD);
            value.put_slice(cell);
            value.put_slice(key);
            value.put_u32_le(u32::try_from(cell.len()).expect("a cell is far below 4 GiB"));
            self.cipher.encrypt(&stored_key, &mut value, 0);
            Bytes::from(value)
        });
        (Bytes::copy_from_slice(&stored_key), value)
    }

    /// The key and the cell of a stored pair. `None` if the pair is damaged.
    pub(super) fn decrypt(&self, stored_key: &[u8], value: Bytes) -> Option<(Bytes, Bytes)> {
        let content = self.cipher.decrypt(stored_key, value.into()).ok()?;
        let (pair, cell_len) = content.split_last_chunk::<4>()?;
        let (cell, key) = pair.split_at_checked(u32::from_le_bytes(*cell_len) as usize)?;
        // A cached cell must take no more memory than its length.
        Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(cell)))
    }
}
