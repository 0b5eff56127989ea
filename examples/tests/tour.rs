//! Each example of `src/tour` checks what it shows.

use std::process::Command;

#[test]
fn examples_show_what_they_promise() {
    let tour = Command::new(env!("CARGO_BIN_EXE_tour")).output();
    let tour = tour.expect("it starts");
    let (told, why) = (tour.stdout, tour.stderr);
    let said = String::from_utf8_lossy_owned([told, why].concat());
    assert!(tour.status.success(), "{said}");
}
