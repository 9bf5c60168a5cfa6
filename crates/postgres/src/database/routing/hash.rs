//! Computes the hash by which Citus assigns a key to a shard. It is PostgreSQL's `hashtext` on a
//! little-endian server, which is a variant of Bob Jenkins's lookup3.

use tokio_postgres::{Client, types::Type};

use crate::database::errors::connect::SchemaError;

const BLOCK_BYTES: usize = 12;
/// PostgreSQL adds the length of the text to this number.
const SEED: u32 = 0x9e37_79b9 + 3_923_095;

pub(super) fn hash_text(text: &str) -> i32 {
    let mut state = [SEED.wrapping_add(text.len() as u32); 3];

    let (blocks, rest) = text.as_bytes().as_chunks::<BLOCK_BYTES>();
    for block in blocks {
        add(&mut state, words_of(block));
        mix(&mut state);
    }

    // The last word of an incomplete block leaves its lowest byte free.
    let [first, second, third] = words_of(rest);
    add(&mut state, [first, second, third << 8]);
    finish(state).cast_signed()
}

/// Reads up to 12 bytes as three words, which are filled up with zeros.
fn words_of(bytes: &[u8]) -> [u32; 3] {
    let mut words = [0; 3];
    for (word, chunk) in words.iter_mut().zip(bytes.chunks(4)) {
        *word = chunk.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
    }
    words
}

fn add(state: &mut [u32; 3], words: [u32; 3]) {
    for (sum, word) in state.iter_mut().zip(words) {
        *sum = sum.wrapping_add(word);
    }
}

fn mix(state: &mut [u32; 3]) {
    // The words change their roles in each round, and are back in their places after the last one.
    for rotation in [4, 6, 8, 16, 19, 4] {
        let [a, b, c] = *state;
        *state = [b, c.wrapping_add(b), a.wrapping_sub(c) ^ c.rotate_left(rotation)];
    }
}

fn finish(mut state: [u32; 3]) -> u32 {
    for rotation in [14, 11, 25, 16, 4, 14, 24] {
        let [a, b, c] = state;
        state = [b, (c ^ b).wrapping_sub(b.rotate_left(rotation)), a];
    }

    let [_, result, _] = state;
    result
}

/// Fails unless the database's function hashes keys of every length as [`hash_text`] does.
pub(super) async fn check_hash(client: &Client, function: &str) -> Result<(), SchemaError> {
    let characters = "kv:0é\u{20ac}\u{10ffff}/Z".chars().cycle();
    let samples = (0..=64).flat_map(|length| {
        ["x".repeat(length), characters.clone().skip(length).take(length).collect()]
    });
    let keys: Vec<String> = samples.collect();

    let sql = format!("SELECT key, {function}(key) FROM unnest($1::text[]) AS key");
    for row in client.query_typed(&sql, &[(&keys, Type::TEXT_ARRAY)]).await? {
        let key: &str = row.try_get(0)?;
        if hash_text(key) != row.try_get::<_, i32>(1)? {
            let reason = format!("the database computes another hash for the key {key:?}");
            return Err(SchemaError::CannotRoute(reason));
        }
    }
    Ok(())
}
