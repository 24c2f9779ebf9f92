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
