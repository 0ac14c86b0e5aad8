//! Reduces each line that a program has drawn many times, such as a progress bar, to its last
//! state.
//!
//! This is not a terminal emulator: lines have no width, and colours and unknown escape sequences
//! stay as they are. A redraw replaces the whole line if that line is long or has such sequences.

use std::collections::VecDeque;

pub(crate) const BACKSPACE: u8 = 0x08;
pub(crate) const ESCAPE: u8 = 0x1b;

/// The longest escape sequence that is read as a whole, in bytes.
pub(crate) const SEQUENCE_MAX: usize = 48;

/// Most lines that are added at the top when the cursor moves above the first line.
const ABOVE_MAX: usize = 32;

/// The longest line whose end stays visible behind a shorter redraw, in bytes.
const COVERED_MAX: usize = 1024;

/// An escape sequence with which programs redraw lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    Up(u8),
    /// Moves up, and to the start of that line.
    PreviousLine(u8),
    Down(u8),
    LineStart,
    EraseLine,
    EraseRest,
}

impl Control {
    /// The sequence with which these bytes start, if there is one.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.strip_prefix(&[ESCAPE, b'['])?;
        let digits = rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count();
        let add = |number: u8, digit: &u8| number.saturating_mul(10).saturating_add(digit - b'0');
        let number = rest[..digits].iter().fold(0, add);
        match (*rest.get(digits)?, number) {
            (b'A', _) => Some(Self::Up(number.max(1))),
            (b'B', _) => Some(Self::Down(number.max(1))),
            (b'F', _) => Some(Self::PreviousLine(number.max(1))),
            (b'G', 0 | 1) => Some(Self::LineStart),
            (b'K', 0) => Some(Self::EraseRest),
            (b'K', 2) => Some(Self::EraseLine),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Line {
    text: Vec<u8>,
    /// The earlier text, over which `text` was written.
    covered: Vec<u8>,
    /// Where the last escape sequence in the text ends. Backspaces remove nothing before that.
    protected: usize,
    /// The line break, once it was written.
    end: &'static str,
    /// The number of the piece that has last changed the text of this line.
    piece: u64,
}

impl Line {
    /// Adds the end of the earlier text that is still visible. Returns how many characters that is.
    fn uncover(&mut self) -> usize {
        let covered = std::mem::take(&mut self.covered);
        if covered.is_empty() || self.protected > 0 {
            return 0;
        }
        let written = String::from_utf8_lossy(&self.text).chars().count();
        let rest: String =
            String::from_utf8_lossy(&covered).trim_end().chars().skip(written).collect();
        self.text.extend_from_slice(rest.as_bytes());
        rest.chars().count()
    }

    fn size(&self) -> usize {
        self.text.len() + self.covered.len()
    }

    fn into_drawn(mut self) -> DrawnLine {
        self.uncover();
        DrawnLine { piece: self.piece, text: self.text, has_end: !self.end.is_empty() }
    }
}

/// A line as a terminal would show it now.
#[derive(Debug)]
pub(crate) struct DrawnLine {
    /// The number of the piece that has last changed it.
    pub(crate) piece: u64,
    pub(crate) text: Vec<u8>,
    /// Whether a line break has followed it.
    pub(crate) has_end: bool,
}

/// The lines of one output.
#[derive(Debug, Default)]
pub(crate) struct Redraws {
    /// This is never empty.
    lines: VecDeque<Line>,
    /// The index of the line with the cursor.
    cursor: usize,
    is_at_start: bool,
    is_after_return: bool,
    /// Backspaces that take effect when text follows.
    backspaces: usize,
    /// An escape sequence that is not complete yet.
    sequence: Vec<u8>,
    /// Escape sequences such as colours, which belong to the text that follows.
    styles: Vec<u8>,
    /// Whether the reader's terminal already shows the output before these lines.
    continues: bool,
    lines_added_above: usize,
    is_first_replaced: bool,
    piece: u64,
    /// The length of the text of all lines.
    text_len: usize,
}

impl Redraws {
    /// `continues` says that the reader's terminal already shows all earlier output.
    pub(crate) fn new(continues: bool) -> Self {
        let lines = [Line::default()].into();
        Self { lines, continues, is_at_start: !continues, ..Self::default() }
    }

    /// About how many bytes of memory the lines take.
    pub(crate) fn size(&self) -> usize {
        self.text_len + self.styles.len() + self.lines.len() * size_of::<Line>()
    }

    /// Adds a piece of output. [`Self::finish`] returns its number with the lines that it wrote.
    pub(crate) fn push(&mut self, piece: u64, mut bytes: &[u8]) {
        self.piece = piece;
        while let Some(&byte) = bytes.first() {
            let mut len = 1;
            if byte.is_ascii_control() {
                self.styles.append(&mut self.sequence);
            }
            match byte {
                b'\n' => self.line_feed(),
                b'\r' => self.go_to_start(),
                BACKSPACE => self.backspaces += 1,
                _ if byte == ESCAPE || !self.sequence.is_empty() => self.extend_sequence(byte),
                _ => {
                    let ends_text = |byte: &u8| matches!(*byte, b'\n' | b'\r' | BACKSPACE | ESCAPE);
                    len = bytes.iter().position(ends_text).unwrap_or(bytes.len());
                    self.write(&bytes[..len]);
                }
            }
            self.is_after_return = byte == b'\r';
            bytes = &bytes[len..];
        }
    }

    fn extend_sequence(&mut self, byte: u8) {
        self.sequence.push(byte);
        let is_complete = match self.sequence.len() {
            1 => false,
            2 => byte != b'[',
            len => byte >= b'@' || len == SEQUENCE_MAX,
        };
        if !is_complete {
            return;
        }
        match Control::parse(&self.sequence) {
            Some(Control::Up(lines)) => self.go_up(lines),
            Some(Control::PreviousLine(lines)) => {
                self.go_up(lines);
                self.go_to_start();
            }
            Some(Control::Down(lines)) => {
                self.cursor = (self.cursor + usize::from(lines)).min(self.lines.len() - 1);
            }
            Some(Control::LineStart) => self.go_to_start(),
            Some(Control::EraseLine) => self.erase_line(),
            Some(Control::EraseRest) if self.is_at_start => self.erase_line(),
            Some(Control::EraseRest) | None => self.styles.extend_from_slice(&self.sequence),
        }
        self.sequence.clear();
    }

    fn go_to_start(&mut self) {
        self.store_styles();
        self.is_at_start = true;
        self.backspaces = 0;
    }

    fn go_up(&mut self, lines: u8) {
        self.store_styles();
        let lines = usize::from(lines);
        while self.cursor < lines && self.lines_added_above < ABOVE_MAX {
            self.lines.push_front(Line { end: "\n", ..Line::default() });
            self.lines_added_above += 1;
            self.cursor += 1;
        }
        self.cursor = self.cursor.saturating_sub(lines);
    }

    fn line_feed(&mut self) {
        self.go_to_start();
        let line = &mut self.lines[self.cursor];
        line.end = if self.is_after_return { "\r\n" } else { "\n" };
        if line.text.is_empty() {
            line.piece = self.piece;
        }
        self.cursor += 1;
        if self.cursor == self.lines.len() {
            self.lines.push_back(Line::default());
        }
    }

    fn erase_line(&mut self) {
        let line = &mut self.lines[self.cursor];
        self.text_len -= line.size();
        line.text = Vec::new();
        line.covered = Vec::new();
        line.protected = 0;
        line.piece = self.piece;
        self.backspaces = 0;
        self.is_first_replaced |= self.cursor == 0;
    }

    /// Starts to write over the line.
    fn cover_line(&mut self) {
        let line = &mut self.lines[self.cursor];
        self.text_len -= line.size();
        line.uncover();
        let earlier = std::mem::take(&mut line.text);
        let is_plain = line.protected == 0 && earlier.len() <= COVERED_MAX;
        self.erase_line();
        if is_plain {
            self.text_len += earlier.len();
            self.lines[self.cursor].covered = earlier;
        }
    }

    fn store_styles(&mut self) {
        if !self.styles.is_empty() {
            let line = &mut self.lines[self.cursor];
            self.text_len += self.styles.len();
            line.text.append(&mut self.styles);
            line.protected = line.text.len();
        }
    }

    fn write(&mut self, text: &[u8]) {
        if std::mem::take(&mut self.is_at_start) {
            self.cover_line();
        }
        let line = &mut self.lines[self.cursor];
        self.text_len -= line.text.len();
        let mut backspaces = std::mem::take(&mut self.backspaces);
        while backspaces > 0 && line.text.len() > line.protected {
            // In UTF-8, all bytes of a character but the first start with the bits 10.
            backspaces -= usize::from(line.text.pop().is_some_and(|byte| byte >> 6 != 0b10));
        }
        if backspaces > 0 && (self.continues || !line.text.is_empty()) {
            line.text.resize(line.text.len() + backspaces, BACKSPACE);
            line.protected = line.text.len();
        }
        self.text_len += line.text.len() + text.len();
        line.piece = self.piece;
        self.store_styles();
        self.lines[self.cursor].text.extend_from_slice(text);
    }

    /// The present state of all lines.
    pub(crate) fn lines(&self) -> impl Iterator<Item = DrawnLine> {
        self.lines.iter().cloned().map(Line::into_drawn)
    }

    /// How many lines the program has added at the top, by moving above the first one.
    pub(crate) const fn lines_added_above(&self) -> usize {
        self.lines_added_above
    }

    /// The length of the line with the cursor, in bytes.
    pub(crate) fn line_len(&self) -> usize {
        self.lines[self.cursor].text.len() + self.styles.len()
    }

    /// Removes the first line if it is too far above the cursor for a progress bar to redraw it.
    pub(crate) fn pop_settled(&mut self) -> Option<DrawnLine> {
        if self.cursor <= ABOVE_MAX {
            return None;
        }
        let line = self.lines.pop_front()?;
        self.cursor -= 1;
        self.text_len -= line.size();
        self.lines_added_above = ABOVE_MAX;
        Some(line.into_drawn())
    }

    /// Returns each line with the number of its piece. If `more_follows`, the result ends by moving
    /// the cursor to where the program expects it. Otherwise the cursor stays after the last line.
    pub(crate) fn finish(mut self, more_follows: bool) -> Vec<(u64, Vec<u8>)> {
        let mut start = String::new();
        if self.continues && self.lines_added_above > 0 {
            start = format!("\r\x1b[{}A", self.lines_added_above);
        } else if self.continues && self.is_first_replaced {
            start.push_str("\r\x1b[K");
        }
        for (index, line) in self.lines.iter_mut().enumerate() {
            let behind_cursor = line.uncover();
            if index == self.cursor && !self.is_at_start {
                self.backspaces += behind_cursor;
            }
        }
        let mut end = Vec::new();
        if more_follows {
            let below = self.lines.len() - 1 - self.cursor;
            if below > 0 {
                end.extend(format!("\x1b[{below}A").bytes());
            }
            let has_text = self.lines.back().is_some_and(|line| !line.text.is_empty());
            if self.is_at_start && (has_text || self.is_after_return) {
                end.push(b'\r');
            }
            end.resize(end.len() + self.backspaces, BACKSPACE);
        } else {
            // A bar that was closed leaves a line of spaces.
            let used = self.cursor + usize::from(!self.is_at_start);
            let is_blank = |line: &Line| line.text.trim_ascii().is_empty();
            while self.lines.len() > used && self.lines.back().is_some_and(is_blank) {
                self.lines.pop_back();
            }
        }
        end.extend(self.styles);
        end.extend(self.sequence);
        let mut all = vec![(0, start.into_bytes())];
        for mut line in self.lines {
            line.text.extend_from_slice(line.end.as_bytes());
            all.push((line.piece, line.text));
        }
        all.push((0, end));
        all.retain(|(_, bytes)| !bytes.is_empty());
        all
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Also checks that it makes no difference where the pieces end.
    fn reduced(output: &str, continues: bool, more_follows: bool) -> String {
        let [whole, in_bytes] = [usize::MAX, 1].map(|size| {
            let mut redraws = Redraws::new(continues);
            output.as_bytes().chunks(size).for_each(|piece| redraws.push(0, piece));
            redraws.finish(more_follows).into_iter().flat_map(|line| line.1).collect::<Vec<u8>>()
        });
        assert_eq!(whole, in_bytes, "{output:?}");
        String::from_utf8(whole).unwrap()
    }

    #[test]
    fn only_the_last_state_of_a_bar_is_left() {
        for (output, expected) in [
            ("warning\n\r1%\r2%\r3%\n", "warning\n3%\n"),
            ("1%\r2%\r", "2%"),
            ("..  step 9\r.\rOK\n", "OK  step 9\n"),
            ("50%\r   \ra\n", "a\n"),
            ("\router 1\n\rinner 1\x1b[A\n\rinner 2\x1b[A\router 2", "outer 2\ninner 2"),
            ("\router 1\n\rinner 1\x1b[A\n\r       \x1b[A\router 2\n", "outer 2\n"),
            ("\x1b[1m1/2\x1b[0m\x08\x08\x08\r\x1b[1m2/2\x1b[0m\n", "\x1b[1m2/2\x1b[0m\n"),
            ("loading ━1\x08\x08━2\n", "loading ━2\n"),
            ("a 1\nb 1\r\x1b[2K\x1b[1A\x1b[2Ka 2\nb 2\n", "a 2\nb 2\n"),
            ("a 1\nb\n\x1b[2A\x1b[Ka 2\r\x1b[2Bend\n", "a 2\nb\nend\n"),
            ("done\r\x1b[?25h\n", "done\x1b[?25h\n"),
        ] {
            assert_eq!(reduced(output, false, false), expected, "{output:?}");
        }
    }

    #[test]
    fn the_output_before_and_after_still_fits() {
        assert_eq!(reduced("\ra\n\rb 1\x1b[A\n\rb 2\x1b[A", false, true), "a\nb 2\x1b[1A");
        assert_eq!(reduced("1%\r2%\r\x1b[3", false, true), "2%\r\x1b[3");
        assert_eq!(reduced("\r3%\r4%", true, true), "\r\x1b[K4%");
        assert_eq!(reduced("\x1b[A\ra 2\nb 2", true, true), "\r\x1b[1Aa 2\nb 2");
    }

    proptest! {
        #[test]
        fn output_without_redraws_is_unchanged(
            output in "(a|é| |\t|\n|\r\n|\x1b\\[31m){0,30}", continues: bool, more_follows: bool,
        ) {
            prop_assert_eq!(reduced(&output, continues, more_follows), output);
        }

        #[test]
        fn any_controls_can_be_split_anywhere(output in "([a\n\r\x08\x1b]|\x1b\\[2?[ABFGK]){0,40}") {
            reduced(&output, false, true);
        }
    }
}
