//! The shim's allocation-free decoder for launch plans. A plan has the agent's instructions for one container.

use std::ffi::CStr;

use super::COUNT_MAX;

/// A list of strings inside a plan.
#[derive(Clone, Copy, Debug)]
pub struct StringList<'a> {
    pub count: u32,
    reader: Reader<'a>,
}

impl<'a> StringList<'a> {
    pub fn iter(&self) -> impl Iterator<Item = &'a CStr> + use<'a> {
        let mut reader = self.reader;
        (0..self.count).map_while(move |_| reader.text())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a> {
    pub(super) bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.bytes.split_at_checked(count)?;
        self.bytes = tail;
        Some(head)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.take(4)?.try_into().ok().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.take(8)?.try_into().ok().map(u64::from_le_bytes)
    }

    pub(super) fn text(&mut self) -> Option<&'a CStr> {
        let length = self.u32()? as usize;
        CStr::from_bytes_with_nul(self.take(length.checked_add(1)?)?).ok()
    }

    pub(super) fn texts(&mut self) -> Option<StringList<'a>> {
        let count = self.u32()?;
        if count > COUNT_MAX {
            return None;
        }
        let texts = StringList { count, reader: *self };
        for _ in 0..count {
            self.text()?;
        }
        Some(texts)
    }
}
