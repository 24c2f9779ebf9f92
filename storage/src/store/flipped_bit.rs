//! Locates one flipped bit by a CRC-32.
//!
//! A CRC is linear: a flipped bit changes it by an amount that depends only on the bit's distance from
//! the end of the data. Each step towards the beginning shifts that amount once through the CRC's
//! register. The amounts repeat only after 512 MiB, so the bit is unique.
//!
//! Other damage of `n` bytes looks like one flipped bit with a probability of `n` in 2^29. So the caller
//! must verify the result by other means.

/// The polynomial of CRC-32, with the highest power in the lowest bit.
const POLYNOMIAL: u32 = 0xEDB8_8320;

/// Flips the one bit that gives `bytes` the CRC-32 `checksum`. Returns the index of its byte, or `None`
/// if there is no such bit. Takes linear time.
pub(super) fn correct(bytes: &mut [u8], checksum: u32) -> Option<usize> {
    let difference = crc32fast::hash(bytes) ^ checksum;
    let mut effect = 1;
    let bit = (0..bytes.len() * 8).rev().find(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == difference
    })?;
    bytes[bit / 8] ^= 1 << (bit % 8);
    debug_assert_eq!(crc32fast::hash(bytes), checksum);
    Some(bit / 8)
}

/// Corrects one flipped bit in a record that ends with its CRC-32, xor `mask`. Returns whether it has changed the
/// record.
pub(super) fn correct_record(record: &mut [u8], mask: u32) -> bool {
    let Some((content, stored)) = record.split_last_chunk_mut() else { return false };
    let expected = u32::from_le_bytes(*stored) ^ mask;
    let actual = crc32fast::hash(content);
    match (expected ^ actual).count_ones() {
        0 => false,
        // The bit is in the checksum.
        1 => {
            *stored = (actual ^ mask).to_le_bytes();
            true
        }
        _ => correct(content, expected).is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bit_is_found_and_no_pair_of_bits() {
        let intact: Vec<u8> = (0..=255).collect();
        let checksum = crc32fast::hash(&intact);
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(correct(&mut bytes, checksum), Some(bit / 8));
            assert_eq!(bytes, intact);
            assert_eq!(correct(&mut bytes, checksum), None);
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes[(bit / 8 + 7) % 256] ^= 1;
            assert_eq!(correct(&mut bytes, checksum), None);
        }
    }
}
