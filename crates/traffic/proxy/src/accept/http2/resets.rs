//! Finds the requests that h2 rejects as malformed. It reports them only to the client, by a stream
//! reset.

const HEAD_BYTES: usize = 9;
const RST_STREAM: u8 = 3;
/// Size of a reset: the frame header and an error code.
const RESET_BYTES: usize = HEAD_BYTES + 4;
const PROTOCOL_ERROR: [u8; 4] = [0, 0, 0, 1];

/// Follows the frames that are written to a client.
#[derive(Debug, Default)]
pub(super) struct ResetScanner {
    frame: [u8; RESET_BYTES],
    filled: usize,
    payload_left: usize,
}

impl ResetScanner {
    /// Consumes the next written bytes. Returns the number of resets with `PROTOCOL_ERROR` that end
    /// in them.
    pub(super) fn scan(&mut self, mut bytes: &[u8]) -> u32 {
        let mut found = 0;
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
                found += u32::from(self.frame[HEAD_BYTES..] == PROTOCOL_ERROR);
                self.filled = 0;
            } else if self.filled == HEAD_BYTES && self.frame[3] != RST_STREAM {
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
            let mut scanner = ResetScanner::default();
            let found: u32 = bytes.chunks(piece).map(|piece| scanner.scan(piece)).sum();
            proptest::prop_assert_eq!(
                found,
                codes.iter().map(|code| u32::from(*code == 1)).sum::<u32>()
            );
        }
    }
}
