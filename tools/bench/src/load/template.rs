//! Expands the placeholders in the text of a request.
//!
//! | Placeholder | Expansion |
//! |---|---|
//! | `<any:N>` | A random number below N |
//! | `<same:N>` | A random number below N that stays the same within one operation |
//! | `<each:N>` | Every number below N in turn, in scattered order |
//! | `<text:N>` | N random letters and digits |
//! | `<now>` | The result of [`now_micros`] |
//!
//! A third field pads a number with zeros, as in `<any:100:12>`.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use anyhow::{Context, Result, bail};
use rand::{RngExt, SeedableRng, distr::Alphanumeric, rngs::SmallRng};

/// This is prime, so its multiples visit every number below a count that it does not divide.
const STRIDE: u64 = 2_654_435_761;
/// Values are random slices of this many bytes, which is far more than a compressed block holds.
const TEXT_POOL_BYTES: usize = 1 << 20;

static TEXT_POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    SmallRng::seed_from_u64(0).sample_iter(Alphanumeric).take(TEXT_POOL_BYTES).collect()
});

#[derive(Clone)]
pub(super) struct TextTemplate(Vec<TemplatePiece>);

/// The state from which placeholders are expanded. A clone repeats the same numbers.
#[derive(Clone)]
pub(super) struct Draws {
    random: SmallRng,
    same: u64,
    position: u64,
}

#[derive(Clone)]
enum TemplatePiece {
    Literal(String),
    Text(usize),
    Number { draw: fn(&mut Draws, u64) -> u64, limit: u64, width: usize },
}

/// Returns the microseconds since the first call.
pub(crate) fn now_micros() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_micros() as u64
}

impl TextTemplate {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut parts = text.split('<');
        let mut pieces = vec![TemplatePiece::Literal(parts.next().unwrap_or_default().into())];
        for part in parts {
            let (placeholder, literal) = part.split_once('>').context("a `<` is not closed")?;
            pieces.push(parse_placeholder(placeholder)?);
            pieces.push(TemplatePiece::Literal(literal.into()));
        }
        Ok(Self(pieces))
    }

    pub(super) fn expand(&self, draws: &mut Draws, out: &mut Vec<u8>) {
        for piece in &self.0 {
            match piece {
                TemplatePiece::Literal(text) => out.extend(text.as_bytes()),
                TemplatePiece::Text(length) => {
                    let start = draws.random.random_range(0..TEXT_POOL_BYTES - length);
                    out.extend(TEXT_POOL.get(start..start + length).unwrap_or_default());
                }
                TemplatePiece::Number { draw, limit, width } => {
                    let mut buffer = itoa::Buffer::new();
                    let digits = buffer.format(draw(draws, *limit));
                    out.resize(out.len() + width.saturating_sub(digits.len()), b'0');
                    out.extend(digits.as_bytes());
                }
            }
        }
    }
}

impl Draws {
    /// Each load gets its own seed, so that it does not find the previous load's keys in a cache.
    pub(super) fn new() -> Self {
        static SEED: AtomicU64 = AtomicU64::new(1);
        let random = SmallRng::seed_from_u64(SEED.fetch_add(1, Ordering::Relaxed));
        Self { random, same: 0, position: 0 }
    }

    /// Returns the index of a random one of `choices` operations.
    pub(super) fn begin_operation(&mut self, choices: usize) -> usize {
        self.same = self.random.random();
        self.random.random_range(0..choices)
    }
}

fn parse_placeholder(text: &str) -> Result<TemplatePiece> {
    let mut fields = text.split(':');
    let kind = fields.next().unwrap_or_default();
    let limit: u64 = fields.next().map_or(Ok(1), str::parse)?;
    let width = fields.next().map_or(Ok(0), str::parse)?;
    let draw: fn(&mut Draws, u64) -> u64 = match kind {
        "text" => return Ok(TemplatePiece::Text(limit.try_into()?)),
        "any" => |draws, limit| draws.random.random_range(0..limit),
        "same" => |draws, limit| draws.same % limit,
        "each" => |draws, limit| {
            draws.position = (draws.position + STRIDE) % limit;
            draws.position
        },
        "now" => |_, _| now_micros(),
        _ => bail!("unknown placeholder <{text}>"),
    };
    Ok(TemplatePiece::Number { draw, limit, width })
}
