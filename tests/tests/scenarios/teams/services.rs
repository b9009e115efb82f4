//! Services of several teams on one scheduler.
