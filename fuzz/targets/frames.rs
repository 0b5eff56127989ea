//! Feeds arbitrary bytes to one end of a connection, in chunks of any size, before or after the
//! handshake. The end must not panic, and its memory must stay bounded by the input.
#![no_main]

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::{End, exchange};

#[derive(Arbitrary, Debug)]
struct Input<'a> {
    is_introduced: bool,
    piece: u16,
    bytes: &'a [u8],
}

fuzz_target!(|input: Input<'_>| {
    let mut end = if input.is_introduced {
        let [end, mut other] = End::pair();
        let mut end = end;
        let _number = end.send(quorate_core::transport::Priority::High, b"something");
        exchange(&mut end, &mut other);
        end
    } else {
        End::new(1)
    };
    for piece in input.bytes.chunks(usize::from(input.piece).max(1)) {
        end.receive(piece);
        if end.is_closed() {
            return;
        }
        // Each record answers some input, so the output must end.
        let has_ended = (0..64 + piece.len()).any(|_| end.record().is_empty());
        assert!(has_ended, "it sends without end");
    }
});
