//! The cursors of a scan, which visits the members of a collection in the order of their hashes. A
//! cursor contains the leading bits of the next member's hash, so it needs no state on the server.

/// The number of a hash's leading bits in a cursor. More would lose precision in Lua on Redis.
const POSITION_BITS: u32 = 45;

/// Cursors range from this number to twice this number. Any other cursor starts the scan, because it
/// comes from another server, such as Redis.
const FIRST_CURSOR: u64 = 1 << POSITION_BITS;

/// The cursor that starts a scan.
pub const START_OF_SCAN: u64 = 0;
/// The cursor that a scan returns after its last member.
pub const END_OF_SCAN: u64 = 0;

/// Returns the cursor at which a scan continues with this member.
pub const fn cursor_of(member_hash: u128) -> u64 {
    FIRST_CURSOR + (member_hash >> (u128::BITS - POSITION_BITS)) as u64
}

/// Returns the lowest member hash that a scan from this cursor covers.
pub(super) fn first_hash_of(cursor: u64) -> u128 {
    if !(FIRST_CURSOR..2 * FIRST_CURSOR).contains(&cursor) {
        return 0;
    }
    u128::from(cursor - FIRST_CURSOR) << (u128::BITS - POSITION_BITS)
}
