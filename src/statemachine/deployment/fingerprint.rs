//! FarmHash's Fingerprint32, with which Temporal places a workflow id in a ramp. The crates that offer this function
//! overflow in debug builds and differ from the reference for short texts that are not ASCII.

use std::num::Wrapping;

type Word = Wrapping<u32>;

const C1: Word = Wrapping(0xcc9e_2d51);
const C2: Word = Wrapping(0x1b87_3593);

pub(super) fn fingerprint32(bytes: &[u8]) -> u32 {
    let (len, size) = (bytes.len(), Wrapping(bytes.len() as u32));
    let at =
        |at: usize| Wrapping(bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u32::from_le_bytes(*word)));
    match len {
        0..=4 => {
            let (b, c) = bytes.iter().fold((Wrapping(0), Wrapping(9)), |(b, c): (Word, Word), &byte| {
                let b = b * C1 + Wrapping(byte as i8 as u32);
                (b, c ^ b)
            });
            finish(mix(b, mix(size, c)))
        }
        5..=12 => {
            let five = size * Wrapping(5);
            finish(mix(Wrapping(9) + at((len >> 1) & 4), mix(five + at(len - 4), mix(size + at(0), five))))
        }
        13..=24 => {
            let (c, d, f) = (at(len - 8), at(len >> 1), at(len - 4));
            let first = rotate(at((len >> 1) - 4), 12) + f;
            let second = rotate(first, 3) + c;
            let third = rotate(second + f, 12) + d;
            finish(mix(at(4), mix(at(0), mix(c, d * C1 + size) + first) + second) + third)
        }
        _ => {
            let mut h = mix(at(len - 16), mix(at(len - 4), size));
            let mut g = mix(at(len - 12), mix(at(len - 8), size * C1));
            let mut f = rotate(size * C1 + scramble(at(len - 20)), 19) + Wrapping(113);
            for start in (0..(len - 1) / 20).map(|block| block * 20) {
                let [a, b, c, d, e] = [0, 4, 8, 12, 16].map(|offset| at(start + offset));
                h = mix(d, h + a) + e;
                g = mix(c, g + b) + a;
                f = mix(b + e * C1, f + c) + d + g;
                g += f;
            }
            let fold = |h: Word, word: Word| rotate(step(h + rotate(rotate(word, 11) * C1, 17) * C1), 17) * C1;
            fold(fold(h, g), f).0
        }
    }
}

fn rotate(word: Word, bits: u32) -> Word {
    Wrapping(word.0.rotate_right(bits))
}

fn scramble(word: Word) -> Word {
    rotate(word * C1, 17) * C2
}

fn step(hash: Word) -> Word {
    rotate(hash, 19) * Wrapping(5) + Wrapping(0xe654_6b64)
}

fn mix(word: Word, hash: Word) -> Word {
    step(hash ^ scramble(word))
}

fn finish(hash: Word) -> u32 {
    let hash = (hash ^ (hash >> 16)) * Wrapping(0x85eb_ca6b);
    let hash = (hash ^ (hash >> 13)) * Wrapping(0xc2b2_ae35);
    (hash ^ (hash >> 16)).0
}

#[cfg(test)]
mod tests {
    /// The values are those of `farm.Fingerprint32` in Go, for each of the function's ranges of lengths.
    #[test]
    fn workflow_ids_are_hashed_as_on_temporal() {
        for (id, hash) in [
            ("a", 1016544589),
            ("éé", 3466580497),
            ("order-7", 3231798285),
            ("größe-12", 3891689011),
            ("order-2026-000123", 4242527703),
            ("bestellung-größe-ü", 2767725448),
            ("0195f3a2-7c1e-7abc-9def-123456789abc", 198004790),
            ("ein-längerer-name-für-einen-ablauf-mit-umlauten-äöü", 2345217418),
        ] {
            assert_eq!(super::fingerprint32(id.as_bytes()), hash, "{id}");
        }
    }
}
