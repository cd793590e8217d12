//! Decides when the engine is reset to give space back. sled's file stays as large as its rows once were.
//!
//! The rule compares the rows with their own peak, and not with the size of the files. So it cannot loop, whatever the
//! engine's overhead is, and a reset never writes more than was freed before it.

/// Fewer freed bytes of rows are not worth a reset.
const FREED_BYTES_MIN: u64 = 4 << 20;
/// An engine's files are taken to be up to this many times as large as its rows, plus a fixed part for its journal.
const FILE_BYTES_PER_ROW_BYTE: u64 = 4;
const FIXED_FILE_BYTES: u64 = 128 << 20;

/// The most bytes of rows that an engine has held.
#[derive(Debug)]
pub(super) struct PeakSize {
    peak_bytes: u64,
    last_bytes: u64,
}

impl PeakSize {
    /// Estimates the peak under earlier processes from the size of the files.
    pub(super) fn of_files(file_bytes: u64) -> Self {
        Self { peak_bytes: file_bytes.saturating_sub(FIXED_FILE_BYTES) / FILE_BYTES_PER_ROW_BYTE, last_bytes: 0 }
    }

    /// Records the bytes of the rows. Returns whether they have halved, and have lost at most 1 % since the last call.
    pub(super) fn is_reset_due(&mut self, row_bytes: u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(row_bytes);
        let has_settled = std::mem::replace(&mut self.last_bytes, row_bytes) <= row_bytes + row_bytes / 100;
        has_settled && self.peak_bytes - row_bytes >= row_bytes.max(FREED_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_reset(file_mib: u64, row_mib: &[u64]) -> Option<usize> {
        let mut peak = PeakSize::of_files(file_mib << 20);
        row_mib.iter().position(|mib| peak.is_reset_due(mib << 20))
    }

    #[test]
    fn a_reset_is_due_when_the_rows_have_halved_and_settled() {
        assert_eq!(first_reset(0, &[100, 60, 60, 40, 20, 20]), Some(5));
        assert_eq!(first_reset(0, &[3, 0, 0]), None, "too little is freed");
        assert_eq!(first_reset(64, &[0, 0]), None, "an empty engine with its journal");
        assert_eq!(first_reset(5_000, &[1_000, 1_000]), None);
        assert_eq!(first_reset(5_000, &[100]), Some(0), "an earlier process has freed the rows");
    }
}
