//! Finds the line of a task's output that names its error.

use std::fmt;

use crate::client::transcript::Line;
use crate::model::stream::Output;
use crate::model::text::shorten;

/// Most characters of an error line that are shown.
const SHOWN_MAX: usize = 300;

/// Parts of exceptions that only say that another process has failed.
const CONSEQUENCES: [&str; 12] = [
    "CalledProcessError",
    "ChildFailedError",
    "DistBackendError",
    "DistNetworkError",
    "Engine core initialization failed",
    "Engine process failed to start",
    "EngineDeadError",
    "ProcessExitedException",
    "ProcessRaisedException",
    "SignalException",
    "WorkerProc initialization failed",
    " by peer",
];

/// Parts of lines that libraries and launchers print after an error, or without any error.
const NOISE: [&str; 17] = [
    "%|",
    "CUDA kernel errors might be",
    "Compile with `TORCH_USE",
    "Exception raised from",
    "For debugging consider",
    "For simplicity, JAX",
    "HYDRA_FULL_ERROR",
    "Search for `cudaError",
    "WARN",
    "Warning",
    "[W",
    "frame #",
    "make: ***",
    "make[",
    "srun: error",
    "warning:",
    "wandb: ",
];

/// What the end of an output says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LastError {
    /// The last exception, or else the last line that is no warning.
    pub(crate) line: String,
    /// The last line of standard error, if that comes after the exception. The program may have
    /// handled the exception then.
    pub(crate) later: Option<String>,
}

impl fmt::Display for LastError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |text: &String, most| shorten(text.clone(), most);
        match &self.later {
            Some(later) => {
                write!(out, "{} … {}", part(&self.line, SHOWN_MAX / 2), part(later, SHOWN_MAX / 2))
            }
            None => out.write_str(&part(&self.line, SHOWN_MAX)),
        }
    }
}

pub(crate) fn find(lines: &[Line]) -> Option<LastError> {
    let mut lines: Vec<(Output, String)> =
        lines.iter().map(|line| (line.output, without_process(&line.plain()).to_owned())).collect();
    lines.retain(|(_, text)| text.contains(char::is_alphanumeric));

    // The summary of a launcher hides what its processes have printed before.
    let is_consequence = |text: &str| CONSEQUENCES.iter().any(|part| text.contains(part));
    let is_launched = lines.iter().any(|(_, text)| is_exception(text) && is_consequence(text));
    let summary = lines.iter().position(|(_, text)| text.contains("ChildFailedError"));
    lines.truncate(summary.unwrap_or(lines.len()));

    let cause = lines.iter().rposition(|(_, text)| is_exception(text) && !is_consequence(text));
    let cause = cause.or_else(|| lines.iter().rposition(|(_, text)| is_exception(text)));
    let Some(at) = cause else {
        let line = [Output::Stderr, Output::Stdout]
            .into_iter()
            .find_map(|stream| last_message(&lines, stream))?;
        return Some(LastError { line, later: None });
    };

    let later = if is_launched { None } else { last_message(&lines[at + 1..], Output::Stderr) };
    Some(LastError { line: with_context(&lines, at), later })
}

/// The last line of a stream that is neither noise nor the indented part of another message.
fn last_message(lines: &[(Output, String)], stream: Output) -> Option<String> {
    let is_message = |text: &String| {
        !without_rank(text).starts_with(char::is_whitespace)
            && !text.starts_with("Traceback")
            && !NOISE.iter().any(|part| text.contains(part))
    };
    lines
        .iter()
        .rfind(|(output, text)| *output == stream && is_message(text))
        .map(|(_, text)| text.clone())
}

/// An exception with its next line or with its place, if it says too little alone.
fn with_context(lines: &[(Output, String)], at: usize) -> String {
    let stream = lines[at].0;
    let exception = lines[at].1.trim();
    let is_own = |(output, _): &&(Output, String)| *output == stream;
    if exception.ends_with(':')
        && let Some((_, next)) = lines[at + 1..].iter().find(is_own)
    {
        return format!("{exception} {}", without_rank(next).trim());
    }

    let place = |(_, text): &(Output, String)| {
        let (path, rest) = text.split_once("File \"")?.1.split_once("\", line ")?;
        Some(format!("{}, line {}", path.rsplit('/').next()?, rest.split(',').next()?))
    };
    let is_bare = !without_rank(exception).contains(':') || exception.contains("SyntaxError");
    match lines[..at].iter().rev().filter(is_own).find_map(place) {
        Some(place) if is_bare => format!("{exception} ({place})"),
        _ => exception.to_owned(),
    }
}

pub(crate) fn shortened(line: String) -> String {
    shorten(line, SHOWN_MAX)
}

/// A line without the starts that vLLM and Ray give the output of their processes, such as
/// `(Worker_TP0 pid=245) ERROR 01-04 12:00:00 [core.py:718] `.
fn without_process(line: &str) -> &str {
    let mut rest = line;
    while let Some((start, after)) = rest.strip_prefix('(').and_then(|inner| inner.split_once(") "))
        && start.contains(" pid=")
    {
        rest = after;
    }
    match rest.strip_prefix("ERROR ").and_then(|logged| logged.split_once("] ")) {
        Some((start, after)) if start.contains(".py:") => after,
        _ => rest,
    }
}

/// A line without the start that torch gives the errors of a rank, such as `[rank0]: `.
fn without_rank(line: &str) -> &str {
    line.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map_or(line, |(_, rest)| rest)
}

/// Whether a line is the last one of a Python traceback, such as `[rank0]: KeyError: 'lr'`.
fn is_exception(line: &str) -> bool {
    let name = without_rank(line).trim_start().split(':').next().unwrap_or_default();
    let is_name = name.chars().all(|letter| letter.is_alphanumeric() || "._".contains(letter));
    let is_class = ["Error", "Exception", "Interrupt"].iter().any(|end| name.ends_with(end));
    // `Error: 0.12` is more often a metric than an exception.
    is_name && is_class && name != "Error"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::attach::Frame;
    use crate::client::transcript::Transcript;

    fn found(stderr: &str, stdout: &str) -> Option<String> {
        let mut transcript = Transcript::default();
        transcript.add(&Frame::Stderr(stderr.to_owned().into()));
        transcript.add(&Frame::Stdout(stdout.to_owned().into()));
        find(&transcript.lines()).map(|error| error.to_string())
    }

    #[test]
    fn the_cause_is_found_among_what_programs_print_after_it() {
        let torchrun = "E0104 api.py:869] failed (exitcode: 1) local_rank: 0\n\
            torch.distributed.elastic.multiprocessing.errors.ChildFailedError:\n=====\n\
            train.py FAILED\n  error_file: <N/A>\n=====\n";
        let of_peer = "[rank1]: RuntimeError: Connection closed by peer\n";
        for (stderr, stdout, expected) in [
            ("  File \"a.py\"\n\x1b[31mKeyError\x1b[0m: 'lr'\n", "step 9\n", "KeyError: 'lr'"),
            (
                "RuntimeError: CUDA error: out of memory\nFor debugging consider X\nwandb: Y\n",
                "",
                "RuntimeError: CUDA error: out of memory",
            ),
            (&format!("[rank0]: ValueError: x\n{of_peer}{torchrun}"), "", "[rank0]: ValueError: x"),
            (torchrun, "", "E0104 api.py:869] failed (exitcode: 1) local_rank: 0"),
            (of_peer, "", of_peer.trim()),
            ("ImportError: apex\nloss is NaN\n", "", "ImportError: apex … loss is NaN"),
            ("RuntimeError: in Net:\n  Missing key\n", "", "RuntimeError: in Net: Missing key"),
            (
                "  File \"/p/a.py\", line 3, in f\nAssertionError\n",
                "",
                "AssertionError (a.py, line 3)",
            ),
            ("Key 'x' is unknown\n  key: x\nSet HYDRA_FULL_ERROR=1\n", "", "Key 'x' is unknown"),
            ("a.py:1: UserWarning: x\n  warn(x)\n", "ERROR: no file\n", "ERROR: no file"),
            ("cp: cannot stat 'a'\n", "Error: 0.12\n", "cp: cannot stat 'a'"),
            ("\r 10%\r 99%", "the config is wrong\n\n", "the config is wrong"),
        ] {
            assert_eq!(found(stderr, stdout).as_deref(), Some(expected));
        }
        assert_eq!(found("\n", "----\n"), None);
    }

    #[test]
    fn the_cause_is_found_behind_the_names_of_vllms_processes() {
        let cause = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 896.00 MiB.";
        let summary = "RuntimeError: Engine core initialization failed. See root cause above.";
        let of_worker = "Exception: WorkerProc initialization failed due to an exception";
        for (stderr, stdout) in [
            (format!("(EngineCore_DP0 pid=245) {cause}\n{summary}\n"), String::new()),
            (
                format!("(EngineCore pid=2) {of_worker}\n(APIServer pid=1) {summary}\n"),
                format!("\x1b[0;36m(Worker pid=3)\x1b[0m ERROR 01-04 12:00:00 [a.py:7] {cause}\n"),
            ),
        ] {
            assert_eq!(found(&stderr, &stdout).as_deref(), Some(cause));
        }
    }
}
