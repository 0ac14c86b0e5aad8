//! Damage to stored output and to the archive of ended tasks.
