//! What git says about a project, here and in a job.
