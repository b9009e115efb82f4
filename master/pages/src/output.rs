//! Program output for display: terminal colours become CSS classes, and other escape sequences are removed.
//!
//! The sequences are those of ECMA-48. Background colours are ignored, and every foreground colour is mapped to one of
//! six hues of the theme, so that no output is unreadable.

use std::collections::VecDeque;

use crate::text::visible;

/// The maximum number of matching lines that a search returns.
const MATCHES_MAX: usize = 1_000;
/// The size limit of all lines that a search returns.
const MATCH_BYTES_MAX: usize = 256 << 10;
/// A search cuts longer lines, because a decoded line can need many times its size in memory.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longer parameter lists of a control sequence are truncated.
const PARAMETER_BYTES_MAX: usize = 64;

/// The CSS classes of the eight basic colours. Black and white are the colour of normal text.
const COLOURS: [&str; 8] = ["", "red", "green", "yellow", "blue", "magenta", "cyan", ""];

/// Text in one style.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The CSS classes; empty for normal text.
    pub class: String,
    pub text: String,
}

impl Span {
    /// Creates a span of multi-line text. Control characters become visible symbols.
    pub fn new(class: &str, text: &str) -> Self {
        let shown = |character| match character {
            '\n' | '\t' => character,
            _ => visible(character).unwrap_or(character),
        };
        Self {
            class: class.to_owned(),
            text: text.chars().map(shown).collect(),
        }
    }
}

/// A decoder of terminal output. An escape sequence may be split between calls.
#[derive(Debug, Default)]
pub struct Decoder {
    state: State,
    /// The parameters of the current control sequence.
    parameters: String,
    style: Style,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Text,
    /// After a carriage return, which was emitted as a line break so that overwritten text stays visible.
    CarriageReturn,
    /// After ESC and any intermediate bytes.
    Escape,
    /// After `ESC [`.
    ControlSequence,
    /// In a title, a link's target or another control string.
    ControlString,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Style {
    /// An index into [`COLOURS`].
    colour: usize,
    bold: bool,
    faint: bool,
    underline: bool,
}

impl Decoder {
    /// Decodes the next part of the output.
    pub fn decode(&mut self, text: &str) -> Vec<Span> {
        let (mut spans, mut style) = (Vec::<Span>::new(), None);
        for character in text.chars() {
            let Some(character) = self.step(character) else {
                continue;
            };
            match spans.last_mut() {
                Some(span) if style == Some(self.style) => span.text.push(character),
                _ => spans.push(Span {
                    class: self.style.class(),
                    text: character.into(),
                }),
            }
            style = Some(self.style);
        }
        spans
    }

    /// Consumes a character, and returns the one to display.
    fn step(&mut self, character: char) -> Option<char> {
        let (state, shown) = match (self.state, character) {
            (_, '\u{1b}') => (State::Escape, None),
            (State::CarriageReturn, '\r') => (State::CarriageReturn, None),
            (State::CarriageReturn, '\n') => (State::Text, None),
            // A line break aborts any sequence, so that an unterminated one hides no more than a line.
            (_, '\n') => (State::Text, Some('\n')),
            (_, '\r') => (State::CarriageReturn, Some('\n')),
            (State::Escape, '[') => {
                self.parameters.clear();
                (State::ControlSequence, None)
            }
            (State::Escape, ']' | 'P' | 'X' | '^' | '_') => (State::ControlString, None),
            (State::Escape, ' '..='/') => (State::Escape, None),
            (State::ControlSequence, ' '..='?') => {
                if self.parameters.len() < PARAMETER_BYTES_MAX {
                    self.parameters.push(character);
                }
                (State::ControlSequence, None)
            }
            (State::ControlSequence, 'm') => {
                self.style.apply(&self.parameters);
                (State::Text, None)
            }
            (State::Escape | State::ControlSequence, '0'..='~') | (State::ControlString, '\u{7}') => {
                (State::Text, None)
            }
            (State::ControlString, _) => (State::ControlString, None),
            (_, '\t') => (State::Text, Some('\t')),
            _ => (State::Text, Some(visible(character).unwrap_or(character))),
        };
        self.state = state;
        shown
    }
}

impl Style {
    /// Applies the parameters of SGR (select graphic rendition).
    fn apply(&mut self, parameters: &str) {
        let mut parameters = parameters.split(';');
        while let Some(parameter) = parameters.next() {
            let (code, arguments) = parameter.split_once(':').unwrap_or((parameter, ""));
            let Ok(code) = (if code.is_empty() { "0" } else { code }).parse::<usize>() else {
                return;
            };
            match code {
                0 => *self = Self::default(),
                1 => self.bold = true,
                2 => self.faint = true,
                4 => self.underline = arguments != "0",
                22 => (self.bold, self.faint) = (false, false),
                24 => self.underline = false,
                30..=37 | 90..=97 => self.colour = code % 10,
                39 => self.colour = 0,
                38 | 48 | 58 => {
                    let colour = match arguments {
                        "" => extended_colour(&mut parameters),
                        _ => extended_colour(&mut arguments.split(':').filter(|argument| !argument.is_empty())),
                    };
                    if code == 38 {
                        self.colour = colour.unwrap_or_default();
                    }
                }
                _ => {}
            }
        }
    }

    fn class(self) -> String {
        let flags = [
            (self.bold, "bold"),
            (self.faint, "faint"),
            (self.underline, "underline"),
        ];
        let flags = flags.into_iter().filter_map(|(is_set, class)| is_set.then_some(class));
        let classes = flags.chain([COLOURS[self.colour]]).filter(|class| !class.is_empty());
        classes.collect::<Vec<_>>().join(" ")
    }
}

/// Parses `5;INDEX` or `2;RED;GREEN;BLUE`, and returns the nearest basic colour.
fn extended_colour<'a>(arguments: &mut impl Iterator<Item = &'a str>) -> Option<usize> {
    let mut next = || arguments.next()?.parse::<u8>().ok().map(usize::from);
    let channels = match (next()?, next()?) {
        (5, index @ 0..16) => return Some(index % 8),
        (5, index @ 16..232) => [(index - 16) / 36, (index - 16) / 6 % 6, (index - 16) % 6],
        (2, red) => [red, next()?, next()?],
        _ => return None,
    };
    // A basic colour has one bit for each of red, green and blue.
    let (min, max) = (channels.into_iter().min()?, channels.into_iter().max()?);
    let bits = channels.map(|channel| usize::from(2 * channel > min + max));
    Some(bits[0] | bits[1] << 1 | bits[2] << 2)
}

/// Returns the last lines of decoded output, without trailing blank ones.
pub fn last_lines(spans: &[Span], count: usize) -> Vec<Span> {
    let mut lines = lines(spans);
    let is_blank = |line: &mut Vec<Span>| line.iter().all(|span| span.text.trim().is_empty());
    while lines.pop_if(is_blank).is_some() {}
    lines.drain(lines.len().saturating_sub(count)..).flatten().collect()
}

fn lines(spans: &[Span]) -> Vec<Vec<Span>> {
    let (mut lines, mut line) = (Vec::new(), Vec::new());
    for span in spans {
        for text in span.text.split_inclusive('\n') {
            line.push(Span::new(&span.class, text));
            if text.ends_with('\n') {
                lines.push(std::mem::take(&mut line));
            }
        }
    }
    lines.push(line);
    lines
}

/// The result of a search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matches {
    /// The last matching lines. The matches have the class `match`.
    pub spans: Vec<Span>,
    /// The number of lines in `spans`.
    pub shown: usize,
    /// The number of matching lines.
    pub total: usize,
}

/// Finds the lines of raw output that contain `needle`, ignoring ASCII case and escape sequences.
pub fn search(output: &str, needle: &str) -> Matches {
    let needle = needle.to_ascii_lowercase();
    let (mut decoder, mut found) = (Decoder::default(), VecDeque::new());
    let (mut total, mut bytes) = (0, 0);
    for (line, is_cut) in output.split_inclusive(['\n', '\r']).flat_map(cut_line) {
        let mut spans = decoder.decode(line);
        spans.extend(is_cut.then(|| Span::new("", "\n")));
        let text: String = spans.iter().map(|span| span.text.to_ascii_lowercase()).collect();
        if !text.contains(&needle) {
            continue;
        }
        (total, bytes) = (total + 1, bytes + text.len());
        found.push_back((spans, text));
        while found.len() > 1 && (found.len() > MATCHES_MAX || bytes > MATCH_BYTES_MAX) {
            bytes -= found.pop_front().map_or(0, |(_, text)| text.len());
        }
    }
    let spans = found.iter().flat_map(|(spans, text)| highlight(spans, text, &needle));
    Matches {
        spans: spans.collect(),
        shown: found.len(),
        total,
    }
}

/// Cuts a line into pieces of at most [`LINE_BYTES_MAX`]. The flag is true for all but the last.
fn cut_line(mut line: &str) -> impl Iterator<Item = (&str, bool)> {
    std::iter::from_fn(move || {
        let (piece, rest) = line.split_at(line.floor_char_boundary(LINE_BYTES_MAX));
        line = rest;
        (!piece.is_empty()).then_some((piece, !rest.is_empty()))
    })
}

/// Splits the spans of a line at its first matches. `text` is the line in lower case.
fn highlight(spans: &[Span], text: &str, needle: &str) -> Vec<Span> {
    const HIGHLIGHTS_MAX: usize = 20;
    let matches = text.match_indices(needle).take(HIGHLIGHTS_MAX);
    let mut boundaries = matches.flat_map(|(start, _)| [start, start + needle.len()]).peekable();
    let (mut pieces, mut offset, mut is_match) = (Vec::new(), 0, false);
    for span in spans {
        let mut rest = span.text.as_str();
        while !rest.is_empty() {
            while boundaries.next_if_eq(&offset).is_some() {
                is_match = !is_match;
            }
            let length = boundaries.peek().map_or(rest.len(), |end| rest.len().min(end - offset));
            pieces.push(Span::new(if is_match { "match" } else { &span.class }, &rest[..length]));
            (rest, offset) = (&rest[length..], offset + length);
        }
    }
    pieces
}

/// Encodes spans for the script that follows a file: a JSON list of `[class, text]`.
pub fn to_json(spans: &[Span]) -> String {
    let pairs = spans.iter().map(|span| serde_json::json!([span.class, span.text]));
    pairs.collect::<serde_json::Value>().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a styled span as `<class:text>`.
    fn markup(spans: &[Span]) -> String {
        let write = |span: &Span| match span.class.as_str() {
            "" => span.text.clone(),
            class => format!("<{class}:{}>", span.text),
        };
        spans.iter().map(write).collect()
    }

    fn decoded(text: &str) -> String {
        markup(&Decoder::default().decode(text))
    }

    #[test]
    fn colours_become_classes() {
        assert_eq!(
            decoded("\x1b[1;31mred\x1b[22m thin\x1b[m."),
            "<bold red:red><red: thin>."
        );
        assert_eq!(decoded("\x1b[92ma\x1b[39;2mb"), "<green:a><faint:b>");
        assert_eq!(decoded("\x1b[38;5;21ma\x1b[38;5;244mb"), "<blue:a>b");
        assert_eq!(decoded("\x1b[38;2;250;240;9;4ma"), "<underline yellow:a>");
        assert_eq!(decoded("\x1b[38:2::0:200:210ma"), "<cyan:a>");
        // The arguments of a background colour are not styles.
        assert_eq!(decoded("\x1b[30;48;5;1ma"), "a");
    }

    #[test]
    fn other_sequences_leave_nothing_behind() {
        assert_eq!(decoded("\x1b]8;;http://h/\x1b\\link\x1b]8;;\x1b\\."), "link.");
        assert_eq!(decoded("a\x1b(B\x1b[?25l\x1b[2K\x1b]0;title\x07\x1b=b"), "ab");
        assert_eq!(decoded("a\x1b]0;unterminated\nb"), "a\nb");
        assert_eq!(decoded("50 %\r60 %\r\r\n\n\t\x08\u{202e}"), "50 %\n60 %\n\n\t␈\u{fffd}");
    }

    #[test]
    fn any_split_of_any_input_gives_the_same_safe_text() {
        let alphabet = ["\x1b", "[", "]", "\\", "31", "m", "\r", "\n", "é"];
        let styled = |spans: Vec<Span>| -> Vec<(String, char)> {
            let characters = |span: &Span| Vec::from_iter(span.text.chars().map(|c| (span.class.clone(), c)));
            spans.iter().flat_map(characters).collect()
        };
        for number in 0..alphabet.len().pow(5) {
            let pieces = [0, 1, 2, 3, 4].map(|digit| alphabet[number / alphabet.len().pow(digit) % alphabet.len()]);
            let whole = styled(Decoder::default().decode(&pieces.concat()));
            let mut decoder = Decoder::default();
            let split = styled(pieces.iter().flat_map(|piece| decoder.decode(piece)).collect());
            assert_eq!(whole, split, "{pieces:?}");
            assert!(whole.iter().all(|(_, c)| *c == '\n' || !c.is_control()), "{pieces:?}");
        }
    }

    #[test]
    fn the_last_lines_keep_their_colour() {
        let spans = Decoder::default().decode("\x1b[31ma\nb\x1b[0m\nc\n\n");
        assert_eq!(markup(&last_lines(&spans, 2)), "<red:b>\nc\n");
        assert_eq!(last_lines(&Decoder::default().decode(" \n"), 2), []);
    }

    #[test]
    fn a_search_ignores_case_and_colours_and_keeps_the_last_matches() {
        let found = search("fine\né \x1b[31mER\x1b[0mror error!\r\nfine\n", "Error");
        assert_eq!(markup(&found.spans), "é <match:ER><match:ror> <match:error>!\n");
        assert_eq!(search("\x1b[31mred\n", "31").total, 0);
        let many: String = (0..1_500).map(|number| format!("line {number}\n")).collect();
        let found = search(&many, "line");
        assert_eq!((found.shown, found.total), (MATCHES_MAX, 1_500));
        assert!(markup(&found.spans).starts_with("<match:line> 500\n"));
    }

    #[test]
    fn a_search_returns_a_bounded_part_of_a_long_line() {
        let found = search(&"é.".repeat(MATCH_BYTES_MAX), "é");
        let text: String = found.spans.iter().map(|span| span.text.as_str()).collect();
        assert!(text.len() <= MATCH_BYTES_MAX && text.ends_with("é."));
        assert_eq!(text.lines().count(), found.shown);
        assert!(found.shown < found.total);
    }
}
