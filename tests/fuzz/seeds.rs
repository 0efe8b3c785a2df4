//! Inputs that need no fuzzer: the seeds of a target, and random changes of them.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::input::SEPARATOR;
use crate::targets::Target;

/// What parsers tend to stumble over: characters of several bytes, signs, quotes, and numbers at the limits of their types.
const TOKENS: &str = "é 日 😀 µ İ \u{a0} \0 \n \t - + . , : / % * ' \" \\ ( ) [ ] 0 60 2147483648 4294967296 9223372036854775807 \
                      18446744073709551615 340282366920938463463374607431768211455 1e999";

/// Returns the inputs in a target's file: one in each line that is not empty or a comment, percent-encoded.
pub fn of(target: &Target) -> Vec<Vec<u8>> {
    let lines = target.seeds.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| percent_decode_str(line).collect()).collect()
}

/// Encodes an input as a line of a seed file.
pub fn line(input: &[u8]) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b'#').add(b' ');
    percent_encode(input, ENCODED).to_string()
}

/// Returns the tokens in the form of libFuzzer's dictionaries.
pub fn dictionary() -> String {
    let escaped = |token: &str| token.bytes().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
    TOKENS.split(' ').map(|token| format!("\"{}\"\n", escaped(token))).collect()
}

/// Returns endless inputs, the same for the same `seed`: random bytes, and seeds with random changes.
pub fn generated(target: &Target, seed: u64) -> impl Iterator<Item = Vec<u8>> {
    let (seeds, mut random) = (of(target), StdRng::seed_from_u64(seed));
    std::iter::repeat_with(move || match seeds.choose(&mut random) {
        Some(seed) if random.random_ratio(seeds.len() as u32, seeds.len() as u32 + 4) => {
            changed(seed.clone(), &seeds, &mut random)
        }
        _ => parts(&mut random),
    })
}

/// Custom mutator for the targets that apply ops: usually replaces the input's last steps with new steps, and returns the new
/// length. Each input is slow to run, so libFuzzer's mutations of a few bytes would try too few ops.
#[cfg(any(test, feature = "libfuzzer"))]
pub fn continue_steps(target: &Target, buffer: &mut [u8], length: usize, seed: u32) -> Option<usize> {
    let mut random = StdRng::seed_from_u64(seed.into());
    if !["apply", "import"].contains(&target.name) || random.random_ratio(1, 4) {
        return None;
    }
    let head = &buffer[..random.random_range(0..=length.min(buffer.len() / 2))];
    let kept = head.iter().rposition(|byte| *byte == SEPARATOR).map_or(0, |at| at + 1);
    let added = buffer[kept..].iter_mut().zip(parts(&mut random)).map(|(place, byte)| *place = byte).count();
    Some(kept + added)
}

/// Returns random input parts. Some contain many zeros, which select the simplest choices.
fn parts(random: &mut StdRng) -> Vec<u8> {
    let mut input = Vec::new();
    for _ in 0..random.random_range(1..60) {
        let (length, zeros) = (random.random_range(1..80), *[0.0, 0.0, 0.3].choose(random).expect("there are three"));
        input
            .extend((0..length).map(|_| if random.random_bool(zeros) { 0 } else { random.random_range(0..SEPARATOR) }));
        input.push(SEPARATOR);
    }
    input
}

fn changed(mut input: Vec<u8>, seeds: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let tokens: Vec<&str> = TOKENS.split(' ').collect();
    for _ in 0..random.random_range(1..4) {
        let replacement = match random.random_range(0..4) {
            0 => Vec::new(),
            1 => vec![random.random()],
            2 => tokens.choose(random).expect("there are tokens").as_bytes().to_vec(),
            _ => {
                let other = seeds.choose(random).expect("the input is a seed");
                other[range(other.len(), 16, random)].to_vec()
            }
        };
        input.splice(range(input.len(), 3, random), replacement);
    }
    input
}

/// Returns a random range of at most `most` positions within `0..length`.
fn range(length: usize, most: usize, random: &mut StdRng) -> std::ops::Range<usize> {
    let start = random.random_range(0..=length);
    start..length.min(start + random.random_range(0..=most))
}
