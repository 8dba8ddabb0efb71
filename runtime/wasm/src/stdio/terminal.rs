//! A guest's terminal. WebAssembly programs cannot configure a terminal, so lines are edited here:
//! the terminal echoes the input, and the guest reads complete lines. Pure.

use bytes::Bytes;

/// How many earlier lines are kept.
const MAX_HISTORY: usize = 100;
/// The longest line, in characters.
const MAX_LINE: usize = 4096;

/// The effect of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The terminal shows these bytes.
    Show(Bytes),
    /// The guest reads these bytes.
    Read(Bytes),
    /// The guest reads an end of its input.
    End,
    /// The user has pressed Ctrl-C.
    Interrupt,
}

/// The state of an incomplete escape sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EscapeState {
    #[default]
    No,
    Started,
    InSequence,
}

/// The line that is being edited, and the earlier lines.
#[derive(Debug, Default)]
pub(crate) struct Terminal {
    line: Vec<char>,
    cursor: usize,
    history: Vec<Vec<char>>,
    /// Which line of the history is shown, counted from the newest; 0 means none.
    back: usize,
    escape: EscapeState,
    /// The first bytes of an incomplete character.
    partial: Vec<u8>,
    shown: String,
}

impl Terminal {
    /// Handles typed bytes.
    pub(crate) fn handle_input(&mut self, bytes: &[u8]) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.partial.extend_from_slice(bytes);
        for key in self.characters() {
            if let Some(effect) = self.key(key) {
                self.show(&mut effects);
                effects.push(effect);
            }
        }
        self.show(&mut effects);
        effects
    }

    /// The complete characters so far.
    fn characters(&mut self) -> Vec<char> {
        let bytes = std::mem::take(&mut self.partial);
        let mut characters = Vec::new();
        for chunk in bytes.utf8_chunks() {
            characters.extend(chunk.valid().chars());
            let rest = chunk.invalid();
            // An incomplete character at the end may continue in the next bytes.
            if bytes.ends_with(rest)
                && rest.len() < 4
                && std::str::from_utf8(rest).is_err_and(|e| e.error_len().is_none())
            {
                self.partial = rest.to_vec();
            }
        }
        characters
    }

    fn show(&mut self, effects: &mut Vec<Effect>) {
        if !self.shown.is_empty() {
            effects.push(Effect::Show(std::mem::take(&mut self.shown).into()));
        }
    }

    fn key(&mut self, key: char) -> Option<Effect> {
        match (self.escape, key) {
            (EscapeState::Started, '[' | 'O') => {
                self.escape = EscapeState::InSequence;
                return None;
            }
            (EscapeState::InSequence, '0'..='9' | ';') => return None,
            (EscapeState::InSequence, key) => {
                self.escape = EscapeState::No;
                self.arrow(key);
                return None;
            }
            (EscapeState::Started, _) => {
                self.escape = EscapeState::No;
                return None;
            }
            (EscapeState::No, _) => {}
        }
        match key {
            '\r' | '\n' => return Some(self.enter()),
            // Ctrl-C and Ctrl-\
            '\u{3}' | '\u{1c}' => {
                self.shown.push_str("^C\r\n");
                self.clear();
                return Some(Effect::Interrupt);
            }
            // Ctrl-D
            '\u{4}' if self.line.is_empty() => return Some(Effect::End),
            '\u{4}' => {
                let text: String = self.line.iter().collect();
                self.clear();
                return Some(Effect::Read(text.into()));
            }
            '\u{1b}' => self.escape = EscapeState::Started,
            // Backspace and DEL
            '\u{8}' | '\u{7f}' => self.erase(1),
            // Ctrl-U
            '\u{15}' => self.erase(self.cursor),
            // Ctrl-W
            '\u{17}' => {
                let before = self.line.get(..self.cursor).unwrap_or_default();
                let spaces = before.iter().rev().take_while(|c| c.is_whitespace()).count();
                let word = before.iter().rev().skip(spaces).take_while(|c| !c.is_whitespace()).count();
                self.erase(spaces + word);
            }
            // Ctrl-A
            '\u{1}' => self.move_to(0),
            // Ctrl-E
            '\u{5}' => self.move_to(self.line.len()),
            key if (key == '\t' || !key.is_control()) && self.line.len() < MAX_LINE => {
                self.line.insert(self.cursor, key);
                self.cursor += 1;
                self.shown.push(if key == '\t' { ' ' } else { key });
                self.redraw(0);
            }
            _ => {}
        }
        None
    }

    fn enter(&mut self) -> Effect {
        self.shown.push_str("\r\n");
        let text: String = self.line.iter().chain(&['\n']).collect();
        if !self.line.is_empty() && self.history.last() != Some(&self.line) {
            if self.history.len() == MAX_HISTORY {
                self.history.remove(0);
            }
            self.history.push(self.line.clone());
        }
        self.clear();
        Effect::Read(text.into())
    }

    fn clear(&mut self) {
        self.line.clear();
        self.cursor = 0;
        self.back = 0;
    }

    fn arrow(&mut self, key: char) {
        match key {
            'A' if self.back < self.history.len() => self.recall(self.back + 1),
            'B' if self.back > 0 => self.recall(self.back - 1),
            'C' => self.move_to(self.line.len().min(self.cursor + 1)),
            'D' => self.move_to(self.cursor.saturating_sub(1)),
            'H' => self.move_to(0),
            'F' => self.move_to(self.line.len()),
            _ => {}
        }
    }

    /// Replaces the current line by one of the history.
    fn recall(&mut self, back: usize) {
        self.move_to(self.line.len());
        self.erase(self.line.len());
        self.back = back;
        let at = self.history.len().checked_sub(back);
        self.line = at.and_then(|at| self.history.get(at)).cloned().unwrap_or_default();
        self.cursor = self.line.len();
        self.shown.extend(&self.line);
    }

    fn move_to(&mut self, cursor: usize) {
        if cursor < self.cursor {
            self.shown.push_str(&"\u{8}".repeat(self.cursor - cursor));
        } else {
            self.shown.extend(self.line.get(self.cursor..cursor).unwrap_or_default());
        }
        self.cursor = cursor;
    }

    /// Removes characters before the cursor.
    fn erase(&mut self, count: usize) {
        let count = count.min(self.cursor);
        self.move_to(self.cursor - count);
        self.line.drain(self.cursor..self.cursor + count);
        self.redraw(count);
    }

    /// Shows the text after the cursor again, which is now `fewer` characters shorter.
    fn redraw(&mut self, fewer: usize) {
        let rest = self.line.get(self.cursor..).unwrap_or_default();
        self.shown.extend(rest);
        self.shown.push_str(&" ".repeat(fewer));
        self.shown.push_str(&"\u{8}".repeat(rest.len() + fewer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the guest reads, with `<end>` and `<interrupt>`, and what the terminal shows.
    fn typed(pieces: &[&[u8]]) -> (String, String) {
        let mut terminal = Terminal::default();
        let mut read = String::new();
        let mut shown = String::new();
        for effect in pieces.iter().flat_map(|piece| terminal.handle_input(piece)) {
            match effect {
                Effect::Show(bytes) => shown.push_str(std::str::from_utf8(&bytes).unwrap()),
                Effect::Read(bytes) => read.push_str(std::str::from_utf8(&bytes).unwrap()),
                Effect::End => read.push_str("<end>"),
                Effect::Interrupt => read.push_str("<interrupt>"),
            }
        }
        (read, screen(&shown))
    }

    /// The characters that are left on the screen.
    fn screen(shown: &str) -> String {
        let mut lines = vec![Vec::new()];
        let mut column = 0_usize;
        for character in shown.chars() {
            let line = lines.last_mut().unwrap();
            match character {
                '\r' => column = 0,
                '\n' => lines.push(Vec::new()),
                '\u{8}' => column -= 1,
                character => {
                    line.resize(line.len().max(column + 1), ' ');
                    line[column] = character;
                    column += 1;
                }
            }
        }
        let lines: Vec<String> = lines.iter().map(|line| line.iter().collect::<String>()).collect();
        lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn lines_are_edited_before_the_guest_reads_them() {
        for (pieces, read, shown) in [
            (&[&b"ls\r"[..]][..], "ls\n", "ls|"),
            (&[b"lss", b"\x7f", b"\r"], "ls\n", "ls|"),
            (&[b"one two\x17three\r"], "one three\n", "one three|"),
            (&[b"one\x15two\r"], "two\n", "two|"),
            (&[b"ac\x1b[Db\r"], "abc\n", "abc|"),
            (&[b"abc\x01\x1b[C\x7fx\r"], "xbc\n", "xbc|"),
            (&[b"one\rtwo\r\x1b[A\x1b[A\r"], "one\ntwo\none\n", "one|two|one|"),
            (&[b"one\rtwo\x1b[A\x1b[B3\r"], "one\n3\n", "one|3|"),
            (&["ä\u{7f}ö".as_bytes(), b"\r"], "ö\n", "ö|"),
            (&[b"\xc3", b"\xa4\r"], "ä\n", "ä|"),
            (&[b"\xff\xfea\r"], "a\n", "a|"),
            (&[b"ab\x04\x04"], "ab<end>", "ab"),
            (&[b"ab\x03c\r"], "<interrupt>c\n", "ab^C|c|"),
            (&[b"\x1b[15~\x1bxa\x07\r"], "a\n", "a|"),
        ] {
            assert_eq!(typed(pieces), (read.to_owned(), shown.to_owned()), "{pieces:?}");
        }
    }
}
