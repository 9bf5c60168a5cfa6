//! HyperLogLog counters in Redis's string format, so that both servers can use each other's.
//!
//! ```text
//! header   "HYLL", encoding, 3 unused bytes, cached count (its top bit marks it as outdated)
//! dense    6 bits for each register, starting at the low bits of each byte
//! sparse   00nnnnnn: n + 1 zeros; 01nnnnnn nnnnnnnn: n + 1 zeros; 1vvvvvnn: n + 1 times v + 1
//! ```

use crate::error::CommandError;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const RANK_MAX: usize = 64 - INDEX_BITS as usize + 1;
const SEED: u64 = 0xadc8_3b19;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const HEADER_BYTES: usize = 16;
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_RANK_MAX: u8 = 32;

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
            Some(([b'H', b'Y', b'L', b'L', DENSE, ..], packed))
                if packed.len() == REGISTERS / 4 * 3 =>
            {
                for (registers, &[a, b, c]) in
                    self.registers.as_chunks_mut::<4>().0.iter_mut().zip(packed.as_chunks().0)
                {
                    let ranks = [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2];
                    registers
                        .iter_mut()
                        .zip(ranks)
                        .for_each(|(own, rank)| *own = (rank & 63).max(*own));
                }
                self.is_dense = true;
                Ok(())
            }
            _ => Err(INVALID),
        }
    }

    /// Returns whether the counter has changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur2::murmur64a(element, SEED);
        let rank = ((hash >> INDEX_BITS).trailing_zeros() as u8 + 1).min(RANK_MAX as u8);
        let register = self.registers.get_mut(hash as usize % REGISTERS);
        register.is_some_and(|own| std::mem::replace(own, rank.max(*own)) < rank)
    }

    /// Computes the improved raw estimate from Otmar Ertl's "New cardinality estimation algorithms
    /// for HyperLogLog sketches" (2017), which Redis also uses.
    pub(crate) fn count(&self) -> u64 {
        let (mut histogram, m) = ([0_u32; RANK_MAX + 1], REGISTERS as f64);
        for rank in &self.registers {
            histogram.get_mut(usize::from(*rank)).into_iter().for_each(|count| *count += 1);
        }
        let [empty, ref middle @ .., full] = histogram.map(f64::from);
        let z = middle.iter().rfold(m * tau((m - full) / m), |z, count| (z + count) / 2.0);
        (0.5 / std::f64::consts::LN_2 * m * m / (z + m * sigma(empty / m))).round() as u64
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_sparse().unwrap_or_else(|| {
            let pack = |&[a, b, c, d]: &[u8; 4]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
            let packed = Vec::from_iter(self.registers.as_chunks().0.iter().map(pack));
            [&header(DENSE), packed.as_flattened()].concat()
        })
    }

    fn merge_sparse(&mut self, runs: &[u8]) -> Option<()> {
        let (mut runs, mut rest) = (runs.iter().copied(), &mut self.registers[..]);
        while let Some(code) = runs.next() {
            let (rank, extra) = match code {
                ..0x40 => (0, code.into()),
                0x40..0x80 => (0, u16::from_be_bytes([code & 0x3f, runs.next()?])),
                0x80.. => ((code >> 2 & 31) + 1, (code & 3).into()),
            };
            rest.split_off_mut(..=usize::from(extra))?
                .iter_mut()
                .for_each(|own| *own = rank.max(*own));
        }
        rest.is_empty().then_some(())
    }

    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut out = (!self.is_dense).then(|| header(SPARSE))?;
        for run in self.registers.chunk_by(u8::eq) {
            match (*run.first()?, run.len() - 1) {
                (0, extra @ ..0x40) => out.push(extra as u8),
                (0, extra) => out.extend((0x4000 | extra as u16).to_be_bytes()),
                (rank @ ..=SPARSE_RANK_MAX, _) => out.extend(
                    run.chunks(4).map(|part| 0x80 | (rank - 1) << 2 | (part.len() as u8 - 1)),
                ),
                _ => return None,
            }
        }

        (out.len() <= SPARSE_BYTES_MAX).then_some(out)
    }
}

fn header(encoding: u8) -> Vec<u8> {
    [&b"HYLL"[..], &[encoding, 0, 0, 0], &(1_u64 << 63).to_le_bytes()].concat()
}

/// The paper's correction for empty registers. The series converges long before 64 terms.
fn sigma(x: f64) -> f64 {
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    if x < 1.0 {
        powers.zip(0..64).fold(x, |sum, (power, k)| sum + power * 2_f64.powi(k))
    } else {
        f64::INFINITY
    }
}

/// The paper's correction for full registers.
fn tau(x: f64) -> f64 {
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    roots.zip(1..64).fold(1.0 - x, |sum, (root, k)| sum - (1.0 - root).powi(2) * 0.5_f64.powi(k))
        / 3.0
}
