//! Streaming jobs of several teams on one scheduler.
