//! Every route, command and page, with every kind of caller.
