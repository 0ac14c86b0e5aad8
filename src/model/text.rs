//! Makes text from users and other nodes safe to print, and validates names.
//!
//! Escape sequences can control a terminal, and invisible characters make different names look
//! alike.

use std::ops::RangeInclusive;

/// Most characters in a name.
const NAME_MAX: usize = 64;

/// The rule for names, for error messages.
pub const NAME_RULE: &str = "names must have 1 to 64 visible characters and no spaces";

/// Characters that are invisible or change the reading direction: Unicode's
/// `Default_Ignorable_Code_Point`, and the line and paragraph separators.
const INVISIBLE: [RangeInclusive<char>; 18] = [
    '\u{ad}'..='\u{ad}',
    '\u{34f}'..='\u{34f}',
    '\u{61c}'..='\u{61c}',
    '\u{115f}'..='\u{1160}',
    '\u{17b4}'..='\u{17b5}',
    '\u{180b}'..='\u{180f}',
    '\u{200b}'..='\u{200f}',
    '\u{2028}'..='\u{202e}',
    '\u{2060}'..='\u{206f}',
    '\u{3164}'..='\u{3164}',
    '\u{fe00}'..='\u{fe0f}',
    '\u{feff}'..='\u{feff}',
    '\u{ffa0}'..='\u{ffa0}',
    '\u{fff0}'..='\u{fff8}',
    '\u{1bca0}'..='\u{1bca3}',
    '\u{1d173}'..='\u{1d17a}',
    '\u{e0000}'..='\u{e0fff}',
    // The Braille pattern without dots looks like a space, but is not whitespace.
    '\u{2800}'..='\u{2800}',
];

/// Whether a text can be printed unchanged on one line.
pub fn is_printable(text: &str) -> bool {
    // Without an early end, the compiler checks many bytes at once.
    let is_ascii = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    is_ascii || text.chars().all(is_visible)
}

/// Replaces the characters of a text that are not safe to print.
pub fn printable(text: &str) -> String {
    if is_printable(text) {
        return text.to_owned();
    }
    text.chars().map(|c| if is_visible(c) { c } else { char::REPLACEMENT_CHARACTER }).collect()
}

/// The same for a name or path of a file, which may contain any bytes.
pub fn printable_bytes(bytes: &[u8]) -> String {
    printable(&String::from_utf8_lossy(bytes))
}

/// Escapes the characters of JSON that are not safe to print. It parses to the same value.
pub fn printable_json(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        if c == '\n' || is_visible(c) {
            safe.push(c);
        } else {
            // Invisible characters occur only in strings.
            let mut units = [0; 2];
            safe.extend(c.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    safe
}

/// At most this many characters of a text, with `…` if there are more.
pub fn shorten(mut text: String, most: usize) -> String {
    if let Some((end, _)) = text.char_indices().nth(most) {
        text.truncate(end);
        text.push('…');
    }
    text
}

/// Whether this is a valid name of a node or a user.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_MAX).contains(&text.chars().count())
        && is_printable(text)
        && !text.contains(char::is_whitespace)
}

fn is_visible(c: char) -> bool {
    let is_invisible = || INVISIBLE.iter().any(|range| range.contains(&c));
    matches!(c, ' '..='~') || !c.is_control() && !is_invisible()
}

/// What sorts the name `n9` before `n10`.
pub(crate) fn name_order(name: &str) -> (String, usize, String) {
    let prefix = name.trim_end_matches(|last: char| last.is_ascii_digit());
    (prefix.into(), name.len(), name.into())
}

/// Whether a shell takes this for the name of a variable.
pub(crate) fn is_variable_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// The pattern of files that means only this path.
#[cfg(feature = "daemon")]
pub(crate) fn escape_glob(path: &str) -> String {
    globset::escape(path).replace('\\', r"\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_line_breaks_and_invisible_characters_are_replaced() {
        let foreign = "a\x1b[2Jb\nc\u{9b}d\u{202e}e\u{200b}f";
        assert_eq!(printable(foreign), "a\u{fffd}[2Jb\u{fffd}c\u{fffd}d\u{fffd}e\u{fffd}f");
        assert_eq!(printable("Zoë's 木 node"), "Zoë's 木 node");
        assert!(is_printable("two words") && !is_printable("two\u{2029}lines"));
    }

    #[test]
    fn json_is_safe_to_print_and_means_the_same() {
        let foreign = ["a\u{9b}2J\u{e0041}".to_owned(), "Zoë\n木".to_owned()];
        let printed = printable_json(&serde_json::to_string_pretty(&foreign).unwrap());
        assert!(printed.contains(r#""a\u009b2J\udb40\udc41""#), "{printed}");
        assert_eq!(serde_json::from_str::<[String; 2]>(&printed).unwrap(), foreign);
    }

    #[test]
    fn two_names_never_look_the_same() {
        for name in ["gpu-7", "gpu7.example.org", "größe_1", "木", "รัก", &"x".repeat(64)]
        {
            assert!(is_name(name), "{name}");
        }
        let blanks = ["", "a b", "a\u{a0}", "a\u{3000}b"];
        let invisible = ["n1\u{200b}", "n1\u{3164}", "n1\u{fe0f}", "n1\u{e0041}", "n1\u{2800}"];
        for name in blanks.into_iter().chain(invisible).chain(["a\tb", &*"x".repeat(65)]) {
            assert!(!is_name(name), "{name:?}");
        }
    }
}
