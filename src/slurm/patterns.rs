//! The patterns in the names of output files, such as `%j`.

/// The letters that may follow `%`.
const LETTERS: &str = "AajJNntsux";

/// What `%a` is in a job that is no array.
pub(crate) const NO_INDEX: &str = "4294967294";

/// A part of the name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    Text(char),
    /// A pattern. `%4t` is filled with zeros to four characters.
    Value {
        letter: char,
        width: usize,
    },
}

/// Splits the name of a file at the patterns of Slurm.
pub(crate) fn pieces(text: &str) -> Result<Vec<Piece>, String> {
    let (mut pieces, mut rest) = (Vec::new(), text.chars().peekable());
    while let Some(next) = rest.next() {
        if next != '%' || rest.next_if_eq(&'%').is_some() {
            pieces.push(Piece::Text(next));
            continue;
        }
        let width = rest.next_if(char::is_ascii_digit).and_then(|digit| digit.to_digit(10));
        let letter = rest.next().filter(|letter| LETTERS.contains(*letter));
        let letter = letter.ok_or_else(|| {
            format!("`{text}`: use %j, %A, %a, %x, %u, %N, %n, %t, or %% for a percent sign")
        })?;
        pieces.push(Piece::Value { letter, width: width.unwrap_or(0) as usize });
    }
    Ok(pieces)
}
