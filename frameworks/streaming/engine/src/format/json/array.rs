//! An adapter that reads a JSON array as JSON lines, one per element. Byte offsets are preserved.

use std::io::{self, Read};

use crate::format::batcher::strip_bom;

/// Returns true if a text starts like a JSON array.
pub(in crate::format) fn is_array(text: &[u8]) -> bool {
    strip_bom(text).trim_ascii_start().first() == Some(&b'[')
}

/// Converts a JSON array to lines while it is read.
#[derive(Debug)]
pub struct ArrayLines<R> {
    inner: R,
    /// The nesting depth, including the outer array.
    depth: u64,
    in_string: bool,
    escaped: bool,
    ended: bool,
}

impl<R: Read> ArrayLines<R> {
    /// Wraps a reader that is at the start of the array.
    pub fn new(inner: R) -> ArrayLines<R> {
        ArrayLines {
            inner,
            depth: 0,
            in_string: false,
            escaped: false,
            ended: false,
        }
    }

    fn convert(&mut self, byte: u8) -> u8 {
        if self.in_string {
            let escapes = byte == b'\\' && !self.escaped;
            self.in_string = byte != b'"' || self.escaped;
            self.escaped = escapes;
            return byte;
        }
        match byte {
            b'"' => self.in_string = true,
            b'[' | b'{' => {
                self.depth += 1;
                return if self.depth == 1 { b' ' } else { byte };
            }
            b']' | b'}' => {
                self.depth = self.depth.saturating_sub(1);
                self.ended |= self.depth == 0;
                return if self.depth == 0 { b'\n' } else { byte };
            }
            b',' if self.depth == 1 => return b'\n',
            b'\n' | b'\r' => return b' ',
            _ => {}
        }
        byte
    }
}

impl<R: Read> Read for ArrayLines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        if read == 0 && !self.ended && !buffer.is_empty() {
            let error = "the JSON array is not closed; the file may be incomplete";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, error));
        }
        for byte in &mut buffer[..read] {
            *byte = self.convert(*byte);
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> io::Result<String> {
        let mut lines = String::new();
        ArrayLines::new(text.as_bytes()).read_to_string(&mut lines)?;
        assert_eq!(lines.len(), text.len());
        Ok(lines)
    }

    #[test]
    fn each_element_becomes_a_line_at_the_same_offset() {
        let text = " [\n{\"a\": [1,\n2], \"b\": \"],\\\\\\\"[\"},\r\n{}\n]\n";
        assert_eq!(
            lines(text).unwrap(),
            "   {\"a\": [1, 2], \"b\": \"],\\\\\\\"[\"}\n  {} \n "
        );
        assert_eq!(lines("[]").unwrap(), " \n");
    }

    #[test]
    fn an_unclosed_array_is_an_error() {
        assert_eq!(
            lines("[{\"a\":\"]\"},").unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
