//! Running a job: its input, its output, its limits and its end.

mod arrays;
mod cancel;
mod detached;
mod failures;
mod gangs;
mod job_file;
mod laptops;
mod logs;
mod machines;
mod remote;
mod rerun;
mod retries;
mod run;
mod secrets;
mod show;
mod streams;
mod sweeps;
mod time_limit;
