//! HyperLogLog counters in Redis's string format, so that both servers can use each other's.
//! A counter is an array of *registers*. An element's hash selects a register, which keeps the
//! highest *rank* that it has seen: the position of the lowest set bit in the rest of the hash.
//!
//! ```text
//! header   "HYLL", encoding, 3 unused bytes, cached count (its top bit marks it as outdated)
//! dense    6 bits for each register, starting at the low bits of each byte
//! sparse   00nnnnnn: n + 1 zeros; 01nnnnnn nnnnnnnn: n + 1 zeros; 1vvvvvnn: n + 1 times v + 1
//! ```

mod dense;
mod estimate;

pub(crate) use self::dense::DenseCounter;
use self::dense::{dense_registers, pack, unpack};
use crate::{
    data::hyperloglog::estimate::{INDEX_BITS, RANK_MAX, REGISTERS, estimate_count},
    error::CommandError,
};

const SEED: u64 = 0xadc8_3b19;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_RANK_MAX: u8 = 32;
/// The first byte of a run of zeros whose length needs two bytes, without the length.
const LONG_ZEROS: u8 = 0b0100_0000;
/// The byte of a run of registers that are not zero, without their rank and the length.
const RANK_RUN: u8 = 0b1000_0000;
const RANK_RUN_LENGTH_MAX: usize = 4;
/// The bit of the cached count that marks it as outdated.
const COUNT_OUTDATED: u64 = 1 << 63;

const INVALID: CommandError =
    CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: CommandError = CommandError::text("INVALIDOBJ Corrupted HLL object detected");

pub(crate) struct HyperLogLog {
    registers: Vec<u8>,
    is_dense: bool,
}

impl HyperLogLog {
    pub(crate) fn new() -> Self {
        Self { registers: vec![0; REGISTERS], is_dense: false }
    }

    /// Adds the elements of a stored counter.
    pub(crate) fn merge(&mut self, stored: &[u8]) -> Result<(), CommandError> {
        match stored.split_first_chunk::<HEADER_BYTES>() {
            Some(([b'H', b'Y', b'L', b'L', SPARSE, ..], runs)) => {
                self.merge_sparse(runs).ok_or(CORRUPT)
            }
            _ => {
                self.merge_dense(dense_registers(stored).ok_or(INVALID)?);
                Ok(())
            }
        }
    }

    /// Returns whether the counter has changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = index_and_rank(element);

        // The index is always valid.
        let Some(register) = self.registers.get_mut(index) else { return false };
        let is_changed = rank > *register;
        *register = rank.max(*register);
        is_changed
    }

    /// Estimates the number of distinct elements.
    pub(crate) fn count(&self) -> u64 {
        // A stored dense counter can have ranks above the maximum, which are not counted.
        let mut histogram = [0_u32; RANK_MAX + 1];
        for rank in &self.registers {
            if let Some(count) = histogram.get_mut(usize::from(*rank)) {
                *count += 1;
            }
        }

        estimate_count(histogram)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_sparse().unwrap_or_else(|| self.encode_dense())
    }

    fn merge_dense(&mut self, packed: &[u8]) {
        let (quads, _) = self.registers.as_chunks_mut::<4>();
        let (triples, _) = packed.as_chunks();

        for (registers, triple) in quads.iter_mut().zip(triples) {
            for (register, rank) in registers.iter_mut().zip(unpack(*triple)) {
                *register = rank.max(*register);
            }
        }

        self.is_dense = true;
    }

    /// Returns `None` unless the runs cover exactly all registers.
    fn merge_sparse(&mut self, runs: &[u8]) -> Option<()> {
        let mut runs = runs.iter().copied();
        let mut rest = &mut self.registers[..];

        while let Some(code) = runs.next() {
            let (rank, length_minus_one) = match code {
                // `00nnnnnn` is a short run of zeros.
                ..LONG_ZEROS => (0, code.into()),
                // `01nnnnnn nnnnnnnn` is a long run of zeros.
                LONG_ZEROS..RANK_RUN => (0, u16::from_be_bytes([code & !LONG_ZEROS, runs.next()?])),
                // `1vvvvvnn` is a run of the rank v + 1.
                RANK_RUN.. => ((code >> 2 & 0b1_1111) + 1, (code & 0b11).into()),
            };

            let length = usize::from(length_minus_one) + 1;
            for register in rest.split_off_mut(..length)? {
                *register = rank.max(*register);
            }
        }

        rest.is_empty().then_some(())
    }

    fn encode_dense(&self) -> Vec<u8> {
        let (quads, _) = self.registers.as_chunks();
        let packed: Vec<[u8; 3]> = quads.iter().copied().map(pack).collect();
        [&header(DENSE), packed.as_flattened()].concat()
    }

    /// Returns `None` if the counter needs the dense encoding.
    fn encode_sparse(&self) -> Option<Vec<u8>> {
        if self.is_dense {
            return None;
        }

        let mut out = header(SPARSE);
        let mut rest = &self.registers[..];
        while !rest.is_empty() {
            let run = rest.split_off(..run_length(rest)?)?;
            let length_minus_one = run.len() - 1;
            match *run.first()? {
                0 if length_minus_one < usize::from(LONG_ZEROS) => out.push(length_minus_one as u8),
                0 => {
                    let code = u16::from(LONG_ZEROS) << 8 | length_minus_one as u16;
                    out.extend(code.to_be_bytes());
                }
                rank @ ..=SPARSE_RANK_MAX => {
                    // One `1vvvvvnn` byte covers at most four registers.
                    let parts = run.chunks(RANK_RUN_LENGTH_MAX);
                    out.extend(
                        parts.map(|part| RANK_RUN | (rank - 1) << 2 | (part.len() as u8 - 1)),
                    );
                }
                _ => return None,
            }
        }

        (out.len() <= SPARSE_BYTES_MAX).then_some(out)
    }
}

/// Returns the register that an element selects, and the element's rank.
fn index_and_rank(element: &[u8]) -> (usize, u8) {
    let hash = murmur2::murmur64a(element, SEED);
    let rank = ((hash >> INDEX_BITS).trailing_zeros() as u8 + 1).min(RANK_MAX as u8);
    (hash as usize % REGISTERS, rank)
}

/// Returns the number of leading registers with the same rank. It compares blocks of registers
/// first, because a small counter has long runs of zeros. `PFADD` on such a counter needs this.
fn run_length(registers: &[u8]) -> Option<usize> {
    const BLOCK: usize = 16;
    let rank = *registers.first()?;

    let (blocks, _) = registers.as_chunks();
    let in_blocks = blocks.iter().take_while(|block| **block == [rank; BLOCK]).count() * BLOCK;
    let in_rest = registers.get(in_blocks..)?.iter().take_while(|next| **next == rank).count();
    Some(in_blocks + in_rest)
}

fn header(encoding: u8) -> Vec<u8> {
    [&b"HYLL"[..], &[encoding, 0, 0, 0], &COUNT_OUTDATED.to_le_bytes()].concat()
}
