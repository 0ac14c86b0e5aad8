//! A member gets no more than its rights.
