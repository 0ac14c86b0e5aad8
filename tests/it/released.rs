//! What released versions have written or offered.
