//! Decodes arbitrary bytes as a WAL and as a node-to-node message. Neither decoder may panic, and a
//! decoded message must survive an encode and decode round trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::durable::wal;
use quorate_core::id::Lsn;
use quorate_core::wire::Message;

fuzz_target!(|input: &[u8]| {
    let _refused_or_not = wal::scan(input, 0, Lsn(1));
    // The fuzzer cannot guess a checksum, so the input is also tried as the body of a valid frame.
    let checked = [&1_u64.to_le_bytes(), input].concat();
    let header = [input.len() as u32, crc32c::crc32c(&checked)].map(u32::to_le_bytes);
    let _refused_or_not = wal::scan(&[header.as_flattened(), &checked].concat(), 0, Lsn(1));
    let Some((code, body)) = input.split_first() else {
        return;
    };
    if let Ok(message) = Message::decode(*code, body) {
        let mut again = Vec::new();
        let code = message.encode(&mut again);
        assert_eq!(Message::decode(code, &again), Ok(message));
    }
});
