//! What is wrong with a call: it cannot be understood, or there is nothing that it could change.

use std::fmt;

use proffer_proto::Rejection;

use crate::state::effect::Answer;

/// Why a call is not carried out.
#[derive(Debug)]
pub(crate) enum Fault {
    /// It would be wrong at any time.
    Malformed(Rejection),
    /// It names what is not there, or not any more.
    Pointless(Rejection),
}

impl Fault {
    /// The same fault seen from the enclosing message.
    pub(crate) fn within(self, outer: impl fmt::Display) -> Self {
        match self {
            Fault::Malformed(rejection) => Fault::Malformed(rejection.within(outer)),
            Fault::Pointless(rejection) => Fault::Pointless(rejection.within(outer)),
        }
    }
}

impl From<Rejection> for Fault {
    fn from(rejection: Rejection) -> Self {
        Fault::Malformed(rejection)
    }
}

impl From<Fault> for Answer {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Malformed(rejection) => Answer::Rejected(rejection),
            Fault::Pointless(rejection) => Answer::Pointless(rejection),
        }
    }
}
