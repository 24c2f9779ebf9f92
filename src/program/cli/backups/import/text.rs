//! The input of an import as UTF-8.

use std::cell::Cell;
use std::io::{self, BufRead, Read};
use std::rc::Rc;

const CHUNK_BYTES: usize = 64 << 10;
/// Maximum size of the input for one key. The largest value takes 6 MiB as JSON.
pub(super) const MAX_KEY_BYTES: usize = 8 << 20;

pub(super) struct Text<R> {
    reader: quorate_text::Reader<R>,
    chunk: io::Cursor<String>,
    /// How much was read since the last key. It bounds the memory of the parsers.
    unused_bytes: Rc<Cell<usize>>,
}

impl<R: BufRead> Text<R> {
    pub(super) fn new(input: R, unused_bytes: Rc<Cell<usize>>) -> Self {
        Self { reader: quorate_text::Reader::new(input), chunk: io::Cursor::default(), unused_bytes }
    }
}

impl<R: BufRead> BufRead for Text<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.chunk.fill_buf()?.is_empty() {
            self.chunk = io::Cursor::new(self.reader.chunk(CHUNK_BYTES)?);
            self.unused_bytes.set(self.unused_bytes.get() + self.chunk.get_ref().len());
            if self.unused_bytes.get() > MAX_KEY_BYTES {
                let line = self.reader.line_number();
                return Err(io::Error::other(format!(
                    "line {line}: no key ends within 8 MiB; a value is too large, or a quote is never closed"
                )));
            }
        }
        self.chunk.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.chunk.consume(bytes);
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.chunk.read(buffer)
    }
}
