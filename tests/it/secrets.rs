//! Values that `gpuvine secret` gives to jobs.
