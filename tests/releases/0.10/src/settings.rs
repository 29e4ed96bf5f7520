//! Flags and environment variables of release 0.10 still exist. Each program has a test that its help text is the
//! one in its `golden` folder.

use std::{fs, path::Path};

#[test]
fn no_setting_has_gone() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let settings = fs::read_to_string(folder.join("settings.txt")).unwrap();
    let mut missing = Vec::new();
    for setting in settings.lines() {
        let mut words = setting.split(' ');
        let help = folder.join("../../..").join(words.next().unwrap());
        let help = fs::read_to_string(&help).unwrap();
        let mut known = help.split(|letter: char| letter.is_whitespace() || ",]=".contains(letter));
        let is_missing = |word: &str| !known.any(|other| other == word);
        // The environment variable comes after its flag.
        if words.any(is_missing) {
            missing.push(setting);
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
    assert!(settings.lines().count() > 80);
}
