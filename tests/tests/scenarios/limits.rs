//! Input past a limit is refused quickly, and with little memory.
