//! Raw mode and window size of the local terminal.

use std::io::IsTerminal;

use proffer_proto::v1::TtyInfo;
use proffer_proto::v1::tty_info::WindowSize;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use crate::exit::Failure;

/// Keeps the terminal in raw mode until it is dropped. A panic also restores the terminal.
#[derive(Debug)]
pub(crate) struct RawTerminal {
    original: Option<Termios>,
}

impl RawTerminal {
    /// Does nothing if standard input is not a terminal.
    pub(crate) fn new() -> Result<Self, Failure> {
        if !std::io::stdin().is_terminal() {
            return Ok(RawTerminal { original: None });
        }
        let original = tcgetattr(std::io::stdin()).map_err(std::io::Error::from)?;
        let mut raw = original.clone();
        raw.make_raw();
        let (saved, hook) = (original.clone(), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            restore(&saved);
            hook(panic);
        }));
        tcsetattr(std::io::stdin(), OptionalActions::Now, &raw).map_err(std::io::Error::from)?;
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

fn restore(original: &Termios) {
    let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, original);
}

/// Returns the window size, which is unset without a terminal.
pub(crate) fn size() -> TtyInfo {
    let found = tcgetwinsize(std::io::stdin()).or_else(|_| tcgetwinsize(std::io::stdout()));
    let size = found.ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
    TtyInfo {
        window_size: size.map(|size| WindowSize {
            rows: size.ws_row.into(),
            columns: size.ws_col.into(),
        }),
    }
}
