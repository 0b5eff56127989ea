//! Checks that the reference pages match the code. `QUORATE_BLESS=1` regenerates them.

use std::fmt::Write;
use std::path::Path;

use quorate_core::node::{Config, Key};

/// The part of `docs/configuration.md` that is generated from the declarations of the keys.
fn configuration() -> String {
    let mut page = String::new();
    let mut section = "";
    for key in Config::keys() {
        let Key {
            name,
            about,
            presets: [lan, wan, local],
            bounds: [min, max],
        } = key;
        let (table, short) = name.rsplit_once('.').expect("a key stands in a table");
        if table != section {
            section = table;
            let _ = write!(
                page,
                "\n## `[{table}]`\n\n\
                 | key | `lan` | `wan` | `local` | bounds | what it is for |\n\
                 |---|---|---|---|---|---|\n"
            );
        }
        let other = |value: String| if value == lan { String::new() } else { value };
        let (wan, local, about) = (other(wan), other(local), about.replace('|', "\\|"));
        let _ = writeln!(
            page,
            "| `{short}` | {lan} | {wan} | {local} | {min} to {max} | {about} |"
        );
    }
    page
}

#[test]
fn configuration_page_lists_every_key() {
    const MARK: &str = "<!-- From here on the page is written by `core/tests/reference.rs`. -->\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/configuration.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (written, _) = page.split_once(MARK).expect("the page has the mark");
    let current = format!("{written}{MARK}{}", configuration());
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&path, current).expect("the page can be written");
    } else {
        assert_eq!(page, current, "old: run this test with QUORATE_BLESS=1");
    }
}

/// A recording encodes `Config` by position.
#[test]
fn recording_format_rises_when_the_keys_change() {
    let names = Config::keys().into_iter().flat_map(|key| key.name.bytes());
    let hash = names.fold(0_u32, |hash, byte| hash.wrapping_mul(31) ^ u32::from(byte));
    let advice =
        "raise `recording::FORMAT`, also in docs/recording.md, and update both numbers here";
    assert_eq!(
        (quorate_core::recording::FORMAT, hash),
        (11, 3_643_127_582),
        "{advice}"
    );
}
