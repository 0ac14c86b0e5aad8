//! Undoes what editors add to a text file: a byte order mark, UTF-16, and other line ends.

/// The byte order mark of UTF-8.
const MARK: &[u8] = b"\xef\xbb\xbf";

/// The text in UTF-8, without a byte order mark. Other bytes are kept.
pub fn decoded(bytes: &[u8]) -> Vec<u8> {
    let unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return bytes.strip_prefix(MARK).unwrap_or(bytes).to_vec(),
    };
    let units: Vec<u16> = bytes[2..].as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units).into_bytes()
}

/// The same with the line ends of Unix. If the first line has those, later carriage returns are
/// data, and are kept.
pub fn plain(bytes: &[u8]) -> Vec<u8> {
    let text = decoded(bytes);
    if !has_other_line_ends(&text) {
        return text;
    }
    let next = text.iter().skip(1).map(Some).chain([None]);
    let kept = text.iter().zip(next).filter(|pair| *pair != (&b'\r', Some(&b'\n')));
    kept.map(|(byte, _)| if *byte == b'\r' { b'\n' } else { *byte }).collect()
}

/// Whether a text is in UTF-16.
pub fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// What makes a text unreadable for the kernel or a shell, judging by its first line.
pub fn flaw(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        _ if is_utf16(bytes) => Some("is saved as UTF-16"),
        _ if has_other_line_ends(bytes) => Some("has Windows line ends (CR)"),
        _ if bytes.starts_with(MARK) => Some("begins with a byte order mark"),
        _ => None,
    }
}

fn has_other_line_ends(text: &[u8]) -> bool {
    text.iter().find(|byte| matches!(byte, b'\r' | b'\n')) == Some(&b'\r')
}
