//! Finds where the last lines of an output start.

use std::io;

use super::{Chunk, OutputReader};
use crate::model::redraws::{BACKSPACE, Control, ESCAPE, SEQUENCE_MAX};

/// How far back from the end lines are searched, in bytes. What starts earlier is cut there.
const SEARCH_MAX: u64 = 32 * 1024 * 1024;

/// The same limit without the bytes that were overwritten by redraws.
const TEXT_MAX: u64 = 1024 * 1024;

/// Bytes that are read at once.
const STEP: usize = 64 * 1024;

/// Follows the cursor of a terminal backwards through an output.
struct Search {
    /// The line breaks between the cursor and the start of the last lines.
    left: u64,
    /// The value of `left` in the topmost line that the search has reached.
    top: u64,
    /// Whether the search has seen text of that line, and whether it has passed its last redraw.
    has_text: bool,
    is_overwritten: bool,
    /// The bytes that count for [`TEXT_MAX`].
    text_len: u64,
}

impl Search {
    /// Steps back over the first of these bytes. Returns whether the last lines start after it.
    fn step(&mut self, bytes: &[u8]) -> bool {
        match bytes[0] {
            b'\n' => self.left -= 1,
            b'\r' | BACKSPACE => self.is_overwritten |= self.has_text,
            ESCAPE => match Control::parse(bytes) {
                Some(Control::Up(lines) | Control::PreviousLine(lines)) => {
                    self.left += u64::from(lines);
                    self.is_overwritten = true;
                }
                Some(Control::Down(lines)) => {
                    self.left = self.left.saturating_sub(lines.into()).max(1);
                }
                Some(Control::LineStart | Control::EraseLine) => self.is_overwritten = true,
                Some(Control::EraseRest) | None => {}
            },
            _ => self.has_text = true,
        }
        if self.left < self.top {
            self.top = self.left;
            self.has_text = false;
            self.is_overwritten = false;
        }
        self.text_len += u64::from(!self.is_overwritten);
        self.left == 0 || self.text_len > TEXT_MAX
    }
}

impl OutputReader {
    /// The offset at which the last `lines` lines start. `total` is the length of the output. Lost
    /// bytes count as part of a line. A line counts once however often it was redrawn, and lines
    /// below the cursor, such as inner progress bars, do not count.
    pub(in crate::runtime) fn tail(&mut self, total: u64, lines: u64) -> io::Result<u64> {
        if lines == 0 {
            return Ok(total);
        }
        let left = lines.min(SEARCH_MAX);
        let mut search =
            Search { left, top: left, has_text: false, is_overwritten: false, text_len: 0 };
        let first = total.saturating_sub(SEARCH_MAX);
        let (mut end, mut buffer) = (total, Vec::new());
        while end > first {
            let start = end.saturating_sub(STEP as u64).max(first);
            let len = (end - start) as usize;
            // An escape sequence may continue in the part that was searched before.
            buffer.resize(len + (total - end).min(SEQUENCE_MAX as u64) as usize, 0);
            self.read_part(start, &mut buffer)?;
            if end == total && buffer.ends_with(b"\n") {
                // The last byte of the output ends the last line and starts none.
                search.left += 1;
            }
            if let Some(at) = (0..len).rfind(|at| search.step(&buffer[*at..])) {
                return Ok(start + at as u64 + 1);
            }
            end = start;
        }
        Ok(first)
    }

    /// Fills the buffer with the bytes from `start` on. Lost ones become 0.
    fn read_part(&mut self, start: u64, buffer: &mut [u8]) -> io::Result<()> {
        let end = start + buffer.len() as u64;
        buffer.fill(0);
        let mut at = start;
        while at < end {
            let rest = buffer.len() - usize::try_from(end - at).unwrap_or_default();
            at = match self.read(at, end, &mut buffer[rest..])? {
                Chunk::Data(len) => at + len as u64,
                Chunk::Gap(to) | Chunk::Damaged(to) => to,
                Chunk::Empty => end,
            };
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::stream::Output;
    use crate::runtime::storage::output::OutputWriter;

    fn tail(output: &str, lines: u64) -> &str {
        let total = output.len() as u64;
        let start = OutputReader::Memory(output.into()).tail(total, lines).unwrap();
        &output[usize::try_from(start).unwrap()..]
    }

    #[test]
    fn the_last_lines_are_those_of_tail() {
        for (output, lines, expected) in [
            ("", 3, ""),
            ("a\nb\nc\n", 0, ""),
            ("a\nb\nc\n", 1, "c\n"),
            ("a\nb\nc", 1, "c"),
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\n\n", 2, "b\n\n"),
            ("\n", 1, "\n"),
            ("a\nb\nc\n", 3, "a\nb\nc\n"),
            ("a\nb\nc\n", u64::MAX, "a\nb\nc\n"),
        ] {
            assert_eq!(tail(output, lines), expected, "{lines} of {output:?}");
        }
    }

    #[test]
    fn a_line_without_end_is_cut_and_so_are_very_many_lines() {
        let limit = usize::try_from(TEXT_MAX).unwrap();
        assert_eq!(tail(&"x".repeat(3 * limit), 1).len(), limit);
        assert_eq!(tail(&"x\n".repeat(limit), u64::MAX).len(), limit);
    }

    #[test]
    fn redraws_count_neither_as_lines_nor_as_text() {
        for redraw in ["\r50%", "50%\x08\x08\x08", "\n\r50%\x1b[A", "a\r\nb\r\n\x1b[2A"] {
            let wanted = format!("warning\n{}", redraw.repeat(300_000));
            assert_eq!(tail(&format!("old\n{wanted}"), 2).len(), wanted.len(), "{redraw:?}");
        }
    }

    /// The node keeps the beginning and the end of a long output.
    #[test]
    fn lines_are_found_across_segments_and_a_gap_is_part_of_a_line() {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = OutputWriter::create(folder.path(), Output::Stdout, 0).unwrap();
        let line = [b"x".repeat(99), b"\n".to_vec()].concat();
        (0..5_000).for_each(|_| assert!(writer.append(&line)));
        let mut reader = OutputReader::new(folder.path(), Output::Stdout);
        assert_eq!(reader.tail(writer.total(), 100).unwrap(), writer.total() - 10_000);
        let start = reader.tail(writer.total(), 400).unwrap();
        assert!(start < 40_000, "{start}: only so many lines are left after the gap");
    }

    proptest! {
        #[test]
        fn any_output_is_cut_like_its_lines(output in "[a\n]{0,40}", lines in 0usize..20) {
            let all: Vec<&str> = output.split_inclusive('\n').collect();
            let expected = all[all.len().saturating_sub(lines)..].concat();
            prop_assert_eq!(tail(&output, lines as u64), expected);
        }
    }
}
