//! Encoding and decoding of netlink messages: the netlink header, a family-specific header, and nested attributes.

use super::{ACKNOWLEDGE, HEADER_BYTES, REQUEST};

/// `NLA_F_NESTED`
const NESTED: u16 = 0x8000;
/// The mask for an attribute's type. It clears `NLA_F_NESTED` and `NLA_F_NET_BYTEORDER`.
const KIND: u16 = 0x3fff;

#[derive(Clone, Debug)]
pub(crate) struct Message {
    bytes: Vec<u8>,
}

impl Message {
    /// Creates a request with its type, flags and family-specific header, such as `struct rtmsg`.
    pub(crate) fn new(kind: u16, flags: u16, family_header: &[u8]) -> Self {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[6..8].copy_from_slice(&(flags | REQUEST).to_ne_bytes());
        bytes.extend(family_header);
        Message { bytes }
    }

    pub(crate) fn add_flags(&mut self, flags: u16) {
        let flags = u16::from_ne_bytes([self.bytes[6], self.bytes[7]]) | flags;
        self.bytes[6..8].copy_from_slice(&flags.to_ne_bytes());
    }

    pub(super) fn requests_ack(&self) -> bool {
        u16::from_ne_bytes([self.bytes[6], self.bytes[7]]) & ACKNOWLEDGE != 0
    }

    pub(crate) fn with(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(value.len() + 4).expect("netlink attributes are smaller than 64 KiB");
        self.bytes.extend(length.to_ne_bytes());
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(value);
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        self
    }

    /// Appends a NUL-terminated string attribute.
    pub(crate) fn with_text(self, kind: u16, text: &str) -> Self {
        self.with(kind, &[text.as_bytes(), b"\0"].concat())
    }

    pub(crate) fn with_nested(self, kind: u16, fill: impl FnOnce(Message) -> Message) -> Self {
        let start = self.bytes.len();
        let mut message = fill(self.with(kind | NESTED, &[]));
        let length = message.bytes.len() - start;
        let length = u16::try_from(length).expect("netlink attributes are smaller than 64 KiB");
        message.bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        message
    }

    /// Appends raw bytes, such as a fixed-size struct inside an attribute.
    pub(crate) fn with_bytes(mut self, bytes: &[u8]) -> Self {
        self.bytes.extend(bytes);
        self
    }

    /// Sets the length and the sequence number, and returns the bytes.
    pub(super) fn finish(&mut self, sequence: u32) -> Vec<u8> {
        let length = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&length.to_ne_bytes());
        self.bytes[8..12].copy_from_slice(&sequence.to_ne_bytes());
        std::mem::take(&mut self.bytes)
    }
}

/// An iterator over the type and value of each attribute.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attributes<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Attributes<'a> {
    type Item = (u16, &'a [u8]);

    fn next(&mut self) -> Option<(u16, &'a [u8])> {
        let [a, b, c, d] = *self.0.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = self.0.get(4..length)?;
        self.0 = self.0.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & KIND, value))
    }
}

/// Returns the value at a path of nested attributes.
pub(crate) fn attribute<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, wanted| {
        let mut attributes = Attributes(bytes);
        attributes.find(|(kind, _)| kind == wanted).map(|(_, value)| value)
    })
}

/// Reads a `u32` in network byte order, as netfilter uses.
pub(crate) fn number(bytes: Option<&[u8]>) -> Option<u32> {
    bytes?.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}

/// Reads a `u32` in host byte order, as rtnetlink uses.
pub(crate) fn native_number(bytes: Option<&[u8]>) -> Option<u32> {
    bytes?.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes))
}

/// Reads a NUL-terminated string.
pub(crate) fn text(bytes: Option<&[u8]>) -> Option<String> {
    Some(String::from_utf8_lossy(bytes?).trim_end_matches('\0').to_owned())
}
