//! The stored form of a saved training set: its message, and then a checksum as a field that other readers skip.

use granary_proto::v1::SavedTrainingSet;
use prost::Message;

/// The key of a `fixed32` with the highest number that a field can have.
const CHECKSUM_KEY: [u8; 5] = [0xfd, 0xff, 0xff, 0xff, 0x0f];

pub(super) fn encode(set: &SavedTrainingSet) -> Vec<u8> {
    let message = set.encode_to_vec();
    [&message[..], &CHECKSUM_KEY, &crc32fast::hash(&message).to_le_bytes()].concat()
}

/// `None` if the bytes are damaged. The sets of version 0.1.0 have no checksum.
pub(super) fn decode(bytes: &[u8]) -> Option<SavedTrainingSet> {
    let is_damaged = bytes.split_last_chunk().is_some_and(|(rest, checksum)| {
        rest.strip_suffix(&CHECKSUM_KEY).is_some_and(|message| crc32fast::hash(message).to_le_bytes() != *checksum)
    });
    SavedTrainingSet::decode(bytes).ok().filter(|_| !is_damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_gives_another_set() {
        let set = SavedTrainingSet { name: "churn".to_owned(), labels_crc32: Some(7), ..SavedTrainingSet::default() };
        let stored = encode(&set);
        assert_eq!(decode(&stored).as_ref(), Some(&set));
        assert_eq!(decode(&set.encode_to_vec()).as_ref(), Some(&set), "without a checksum");
        for bit in 0..8 * stored.len() {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&damaged).is_none_or(|found| found == set), "bit {bit}");
        }
    }
}
