//! Finds where the last lines of an output start.

use std::io;

use super::{Chunk, OutputReader};

/// How far back from the end lines are searched, in bytes. What starts earlier is cut there.
const SEARCH_MAX: u64 = 1024 * 1024;

/// Bytes that are read at once.
const STEP: usize = 64 * 1024;

impl OutputReader {
    /// The offset at which the last `lines` lines start. `total` is the length of the output. Lost
    /// bytes count as part of a line.
    pub(in crate::runtime) fn tail(&mut self, total: u64, lines: u64) -> io::Result<u64> {
        let Some(mut before) = lines.checked_sub(1) else { return Ok(total) };
        let first = total.saturating_sub(SEARCH_MAX);
        let (mut end, mut buffer) = (total, vec![0; STEP]);
        while end > first {
            let start = end.saturating_sub(STEP as u64).max(first);
            buffer.truncate(usize::try_from(end - start).unwrap_or(STEP));
            self.read_part(start, &mut buffer)?;
            for (at, byte) in buffer.iter().enumerate().rev() {
                let next = start + at as u64 + 1;
                // The last byte of the output ends the last line and starts none.
                if *byte != b'\n' || next == total {
                    continue;
                }
                match before.checked_sub(1) {
                    Some(left) => before = left,
                    None => return Ok(next),
                }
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
        let limit = usize::try_from(SEARCH_MAX).unwrap();
        assert_eq!(tail(&"x".repeat(3 * limit), 1).len(), limit);
        assert_eq!(tail(&"x\n".repeat(limit), u64::MAX).len(), limit);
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
