//! Accepted jobs run while all laptops are closed.
