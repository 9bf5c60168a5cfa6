//! Finds the hash slots that a Redis Cluster node serves. It asks for one key of each slot, because a
//! user who may only read cannot run `CLUSTER`.

use anyhow::bail;
use redis::{Value, pipe};

use super::{RedisConnection, key_errors::MOVING_SLOTS, parse_reply};

const SLOT_COUNT: usize = 16_384;
/// Redis Cluster uses CRC-16/XMODEM.
const POLYNOMIAL: u16 = 0x1021;

/// Whether the node serves each slot.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct OwnedSlots(Vec<bool>);

impl OwnedSlots {
    pub(crate) fn read(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        let mut slots = Vec::with_capacity(SLOT_COUNT);
        for names in name_of_each_slot().chunks(connection.reply_size.keys_per_page()) {
            let mut pipeline = pipe();
            for name in names {
                pipeline.cmd("EXISTS").arg(name);
            }

            for reply in connection.exchange(&pipeline)? {
                slots.push(match parse_reply::<Value>(Some(reply)) {
                    Ok(_) => true,
                    Err(error) if error.starts_with("MOVED") || error.contains("not served") => false,
                    Err(error) if error.starts_with("ASK") => bail!(MOVING_SLOTS),
                    Err(error) => bail!(
                        "cannot find the slots of this Redis Cluster node ({error}); the Redis user \
                         must be allowed to run EXISTS on any key"
                    ),
                });
            }
        }
        Ok(Self(slots))
    }

    /// Fails if the node has gained or lost a slot.
    pub(crate) fn check_unchanged(&self, connection: &mut RedisConnection) -> anyhow::Result<()> {
        if Self::read(connection)? != *self {
            bail!(MOVING_SLOTS);
        }
        Ok(())
    }

    pub(crate) fn are_all(&self) -> bool {
        !self.0.contains(&false)
    }

    pub(crate) fn contain(&self, name: &[u8]) -> bool {
        self.0.get(slot_of(name)) == Some(&true)
    }
}

fn name_of_each_slot() -> Vec<String> {
    let mut names = vec![String::new(); SLOT_COUNT];
    let mut missing = SLOT_COUNT;
    let mut number = 0_u32;

    while missing > 0 {
        let name = number.to_string();
        if let Some(place) = names.get_mut(slot_of(name.as_bytes()))
            && place.is_empty()
        {
            *place = name;
            missing -= 1;
        }
        number += 1;
    }
    names
}

fn slot_of(name: &[u8]) -> usize {
    let mut checksum = 0_u16;
    for byte in hash_tag(name).unwrap_or(name) {
        checksum ^= u16::from(*byte) << u8::BITS;
        for _ in 0..u8::BITS {
            let has_carry = checksum.leading_zeros() == 0;
            checksum = (checksum << 1) ^ if has_carry { POLYNOMIAL } else { 0 };
        }
    }
    usize::from(checksum) % SLOT_COUNT
}

/// Returns the text in the first pair of braces, unless it is empty.
fn hash_tag(name: &[u8]) -> Option<&[u8]> {
    let rest = name.get(memchr::memchr(b'{', name)? + 1..)?;
    rest.get(..memchr::memchr(b'}', rest)?).filter(|tag| !tag.is_empty())
}
