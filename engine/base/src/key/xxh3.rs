//! The hash of keys. Most have 9 to 32 bytes; those two cases of the XXH3 specification are written out, as the library's call isn't
//! inlined and costs more than the hash.

/// The first words of XXH3's default secret.
const SECRET: [u64; 7] = [
    0xbe4b_a423_396c_feb8,
    0x1cad_21f7_2c81_017c,
    0xdb97_9083_e96d_d4de,
    0x1f67_b3b7_a4a4_4072,
    0x78e5_c0cc_4ee6_79cb,
    0x2172_ffcc_7dd0_5a82,
    0x8e24_43f7_7446_08b8,
];
const PRIME64_1: u64 = 0x9e37_79b1_85eb_ca87;
const PRIME_MX1: u64 = 0x1656_6791_9e37_79f9;

/// The hash of a key's bytes: xxh3-64, seed 0.
#[must_use]
#[inline(always)]
pub fn hash(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    let word = |at: usize| bytes[at..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
    let sum = match len {
        9..=16 => {
            let low = word(0) ^ SECRET[3] ^ SECRET[4];
            let high = word(len - 8) ^ SECRET[5] ^ SECRET[6];
            (len as u64).wrapping_add(low.swap_bytes()).wrapping_add(high).wrapping_add(folded_product(low, high))
        }
        17..=32 => (len as u64)
            .wrapping_mul(PRIME64_1)
            .wrapping_add(folded_product(word(0) ^ SECRET[0], word(8) ^ SECRET[1]))
            .wrapping_add(folded_product(word(len - 16) ^ SECRET[2], word(len - 8) ^ SECRET[3])),
        _ => return twox_hash::XxHash3_64::oneshot(bytes),
    };

    let mixed = (sum ^ (sum >> 37)).wrapping_mul(PRIME_MX1);
    mixed ^ (mixed >> 32)
}

#[inline(always)]
fn folded_product(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    product as u64 ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_equals_the_library_at_every_length(bytes in prop::collection::vec(any::<u8>(), 40)) {
            for len in 0..=bytes.len() {
                prop_assert_eq!(super::hash(&bytes[..len]), twox_hash::XxHash3_64::oneshot(&bytes[..len]));
            }
        }
    }
}
