//! Finds the line of a task's output that names its error.

use crate::client::transcript::Line;
use crate::model::stream::Output;
use crate::model::text::shorten;

/// Most characters of an error line that are shown.
const SHOWN_MAX: usize = 300;

/// Parts of exceptions that only say that another process has failed.
const CONSEQUENCES: [&str; 8] = [
    "CalledProcessError",
    "ChildFailedError",
    "DistBackendError",
    "DistNetworkError",
    "ProcessExitedException",
    "ProcessRaisedException",
    "SignalException",
    " by peer",
];

/// Words with which programs report an error on standard error, in lower case.
const SIGNS: [&str; 12] = [
    "abort",
    "cannot ",
    "denied",
    "error:",
    "failed",
    "fatal",
    "killed",
    "no such file",
    "not found",
    "out of memory",
    "panicked",
    "segmentation fault",
];

/// Returns the last exception if the output has a traceback. Otherwise it returns the last line
/// that is an exception or sounds like an error, or else the last line of the output.
pub(crate) fn find(lines: &[Line]) -> Option<String> {
    let mut latest_first: Vec<(Output, String)> =
        lines.iter().rev().map(|line| (line.output, line.plain().trim().to_owned())).collect();
    latest_first.retain(|(_, text)| text.contains(char::is_alphanumeric));

    let is_consequence = |text: &str| CONSEQUENCES.iter().any(|part| text.contains(part));
    let is_cause = |(_, text): &&(Output, String)| is_exception(text) && !is_consequence(text);
    let sounds_like_error = |(output, text): &&(Output, String)| {
        let text = text.to_lowercase();
        *output == Output::Stderr && SIGNS.iter().any(|sign| text.contains(sign))
    };
    // The summary of torchrun would hide what its processes have printed before.
    let before_summary =
        latest_first.iter().position(|(_, text)| text.contains("ChildFailedError"));
    let before_summary = &latest_first[before_summary.map_or(0, |at| at + 1)..];

    // A program that only prints an exception may have handled it.
    let is_raised = |text: &str| text.contains("Traceback") || text.contains("ChildFailedError");
    let has_traceback = latest_first.iter().any(|(_, text)| is_raised(text));
    let counts =
        |line: &&(Output, String)| is_cause(line) || !has_traceback && sounds_like_error(line);

    let found = latest_first.iter().find(counts);
    let found = found.or_else(|| latest_first.iter().find(|(_, text)| is_direct(text)));
    let found = found.or_else(|| before_summary.iter().find(sounds_like_error));
    found.or_else(|| latest_first.first()).map(|(_, text)| text.clone())
}

pub(crate) fn shortened(line: String) -> String {
    shorten(line, SHOWN_MAX)
}

/// Whether a line is an exception of the task's own process, even if another process has caused it.
fn is_direct(line: &str) -> bool {
    is_exception(line) && !line.contains("ChildFailedError")
}

/// Whether a line is the last one of a Python traceback, such as `[rank0]: KeyError: 'lr'`.
fn is_exception(line: &str) -> bool {
    let line = match line.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        Some((_, after_rank)) => after_rank.trim_start(),
        None => line,
    };
    let name = line.split(':').next().unwrap_or_default();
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
        find(&transcript.lines())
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
                "RuntimeError: CUDA error: out of memory\nFor debugging pass X\nCompile with Y\n",
                "",
                "RuntimeError: CUDA error: out of memory",
            ),
            (&format!("[rank0]: ValueError: x\n{of_peer}{torchrun}"), "", "[rank0]: ValueError: x"),
            (torchrun, "", "E0104 api.py:869] failed (exitcode: 1) local_rank: 0"),
            (of_peer, "", of_peer.trim()),
            ("ValueError: handled\ncp: cannot stat 'a'\n", "", "cp: cannot stat 'a'"),
            ("Traceback:\nValueError: x\nwandb: failed to sync\n", "", "ValueError: x"),
            ("cp: cannot stat 'a'\n", "Error: 0.12\n", "cp: cannot stat 'a'"),
            ("\r 10%\r 99%", "the config is wrong\n\n", "the config is wrong"),
        ] {
            assert_eq!(found(stderr, stdout).as_deref(), Some(expected));
        }
        assert_eq!(found("\n", "----\n"), None);
    }
}
