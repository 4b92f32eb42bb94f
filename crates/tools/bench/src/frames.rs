//! WebSocket frames whose mask is zero, so that neither side computes anything for the payload.

/// A client's close frame.
pub(crate) const CLOSE: [u8; 6] = [0x88, MASKED, 0, 0, 0, 0];
/// Number of bytes by which a server's frame is shorter than a client's.
pub(crate) const MASK_BYTES: usize = 4;
const FINAL_BINARY: u8 = 0x82;
const MASKED: u8 = 0x80;
/// The value of the length field that announces a length of 16 bits.
const EXTENDED: u8 = 126;

/// Returns a client's message with a payload of this size.
pub(crate) fn message(bytes: u16) -> Vec<u8> {
    let mut frame = match bytes.to_be_bytes() {
        [0, length @ 0..EXTENDED] => vec![FINAL_BINARY, MASKED | length],
        [high, low] => vec![FINAL_BINARY, MASKED | EXTENDED, high, low],
    };
    frame.extend([0; MASK_BYTES]);
    frame.resize(frame.len() + usize::from(bytes), b'm');
    frame
}

/// Turns a client's frame into a server's, in place. Returns `None` for an incomplete frame.
pub(crate) fn unmask(frame: &mut [u8]) -> Option<&[u8]> {
    let [_, length, high, low, ..] = *frame else {
        return None;
    };
    let (head_bytes, payload_bytes) = match length & !MASKED {
        EXTENDED => (4, u16::from_be_bytes([high, low])),
        length => (2, u16::from(length)),
    };
    if frame.len() < head_bytes + MASK_BYTES + usize::from(payload_bytes) {
        return None;
    }

    frame[1] &= !MASKED;
    frame.copy_within(..head_bytes, MASK_BYTES);
    Some(&frame[MASK_BYTES..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_frame_is_echoed_without_its_mask() {
        for (bytes, head) in [(125, &[0x82, 125][..]), (126, &[0x82, 126, 0, 126])] {
            let mut frame = message(bytes);
            for length in 0..frame.len() {
                assert_eq!(unmask(&mut frame[..length]), None);
            }

            let expected = [head, &vec![b'm'; bytes.into()]].concat();
            assert_eq!(unmask(&mut frame).unwrap(), expected);
        }
    }
}
