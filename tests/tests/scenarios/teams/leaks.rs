//! A marker secret appears nowhere that its readers could not already see it.
