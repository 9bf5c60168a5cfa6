//! Tests the bit commands on ranges that begin and end anywhere in and between the words of a bitmap.

use crate::support::resp_client::{RespClient, start};

#[test]
fn bitcount_and_bitpos_agree_with_a_search_bit_by_bit() {
    const BYTES: usize = 40;
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    for (background, odd_byte) in [(0, 0), (0, 17), (0xff, 8), (0xff, 39), (0x5a, 20)] {
        let mut bitmap = [background; BYTES];
        bitmap[odd_byte] ^= 0x10;
        wire.call(&[b"SET", b"k", &bitmap]);
        let bit = |at: usize| bitmap[at / 8] >> (7 - at % 8) & 1;

        for first in (0..BYTES * 8).step_by(13) {
            let (mut commands, mut expected) = (Vec::new(), Vec::new());
            for last in (0..BYTES * 8).rev().step_by(11) {
                commands.push(format!("BITCOUNT k {first} {last} BIT"));
                expected.push(format!(":{}", (first..=last).filter(|at| bit(*at) == 1).count()));

                for wanted in [0, 1] {
                    let found = (first..=last).find(|at| bit(*at) == wanted);
                    commands.push(format!("BITPOS k {wanted} {first} {last} BIT"));
                    expected.push(found.map_or_else(|| ":-1".to_owned(), |at| format!(":{at}")));
                }
            }
            assert_eq!(wire.query(&commands.join("; ")), expected.join("; "), "from bit {first}");
        }
    }
}
