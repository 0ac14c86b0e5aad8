//! Tasks of different users cannot reach each other.
