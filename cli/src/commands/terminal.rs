//! Raw mode and window size of the local terminal.

use std::io::IsTerminal;

use proffer_proto::v1::TtyInfo;
use proffer_proto::v1::tty_info::WindowSize;

use crate::exit::Failure;
use crate::platform::{self, TerminalMode};

/// Keeps the terminal in raw mode until it is dropped. A panic also restores the terminal.
#[derive(Debug)]
pub(crate) struct RawTerminal {
    original: Option<TerminalMode>,
}

impl RawTerminal {
    /// Does nothing if standard input is not a terminal.
    pub(crate) fn new() -> Result<Self, Failure> {
        if !std::io::stdin().is_terminal() {
            return Ok(RawTerminal { original: None });
        }
        let original = TerminalMode::current()?;
        let (saved, hook) = (original.clone(), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            restore(&saved);
            hook(panic);
        }));
        original.clone().raw().apply()?;
        Ok(RawTerminal {
            original: Some(original),
        })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        if let Some(original) = &self.original {
            restore(original);
        }
    }
}

fn restore(original: &TerminalMode) {
    let _ = original.apply();
}

/// Returns the window size, which is unset without a terminal.
pub(crate) fn size() -> TtyInfo {
    let size = platform::window_size().filter(|&(rows, columns)| rows > 0 && columns > 0);
    TtyInfo {
        window_size: size.map(|(rows, columns)| WindowSize {
            rows: rows.into(),
            columns: columns.into(),
        }),
    }
}
