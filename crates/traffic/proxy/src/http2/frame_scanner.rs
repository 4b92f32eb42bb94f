//! Counts the frames that pass a connection in one direction.

const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
/// Size of a reset: the frame header and an error code.
const RESET_BYTES: usize = HEAD_BYTES + 4;
const PROTOCOL_ERROR: [u8; 4] = [0, 0, 0, 1];

/// Numbers of frames.
#[derive(Debug, Default)]
pub(crate) struct FrameCounts {
    /// Resets with `PROTOCOL_ERROR`. h2 reports a malformed request only by sending one.
    pub(crate) rejections: u32,
    pub(crate) heads: u32,
    pub(crate) data: u32,
}

#[derive(Debug, Default)]
pub(crate) struct FrameScanner {
    frame: [u8; RESET_BYTES],
    filled: usize,
    payload_left: usize,
}

impl FrameScanner {
    /// Creates a scanner that first skips this many bytes.
    pub(crate) fn after(bytes: usize) -> Self {
        Self {
            payload_left: bytes,
            ..Self::default()
        }
    }

    /// Consumes the next bytes, and counts the frames in them.
    pub(crate) fn scan(&mut self, mut bytes: &[u8]) -> FrameCounts {
        let mut found = FrameCounts::default();
        loop {
            let skipped = bytes.len().min(self.payload_left);
            self.payload_left -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                return found;
            };

            self.frame[self.filled] = *byte;
            bytes = rest;
            self.filled += 1;
            if self.filled == RESET_BYTES {
                found.rejections += u32::from(self.frame[HEAD_BYTES..] == PROTOCOL_ERROR);
                self.filled = 0;
            } else if self.filled == HEAD_BYTES && self.frame[3] != RST_STREAM {
                found.heads += u32::from(self.frame[3] == HEADERS);
                found.data += u32::from(self.frame[3] == DATA);
                self.payload_left =
                    u32::from_be_bytes([0, self.frame[0], self.frame[1], self.frame[2]]) as usize;
                self.filled = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn fuzz_resets_are_found_in_any_pieces(
            codes in proptest::collection::vec(0_u8..3, 0..9),
            piece in 1_usize..40,
        ) {
            let reset = |code| [0, 0, 4, RST_STREAM, 0, 0, 0, 0, 1, 0, 0, 0, code];
            // Each reset is followed by a DATA frame whose payload looks like one.
            let data = [&[0, 0, 13, 0, 0, 0, 0, 0, 1][..], &reset(1)].concat();
            let bytes: Vec<u8> = codes
                .iter()
                .flat_map(|code| [&reset(*code)[..], &data].concat())
                .collect();
            let mut scanner = FrameScanner::default();
            let found: u32 = bytes.chunks(piece).map(|piece| scanner.scan(piece).rejections).sum();
            proptest::prop_assert_eq!(
                found,
                codes.iter().map(|code| u32::from(*code == 1)).sum::<u32>()
            );
        }
    }
}
