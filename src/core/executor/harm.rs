//! Decides whether a run may have failed because of the other runs on its GPU.
//!
//! In doubt it has: a needless repetition costs time, but a missing one fails a correct program.

use crate::model::exit_status::ExitStatus;
use crate::model::task::Outcome;

/// Libraries report a lack of GPU memory in many ways, but with one of these words.
const SIGNS: [&str; 10] =
    ["alloc", "cublas", "cuda", "cudnn", "exhausted", "gpu", "hiperror", "memory", "miopen", "oom"];
/// The words count only within so many bytes of the end of the errors.
const LAST_ERROR_BYTES: usize = 4_096;
/// These are clear anywhere in either output, without spaces and underscores.
const CLEAR_SIGNS: [&str; 3] = ["allocfailed", "outofmemory", "resourceexhausted"];
/// SIGABRT, SIGBUS, SIGKILL and SIGSEGV. They end a program that does not expect to lack memory.
const FATAL_SIGNALS: [i32; 4] = [6, 7, 9, 11];
/// Shells add this to the number of the signal that has ended their child.
const SIGNAL_CODES: i32 = 128;

/// The outcome with which a run that has had neighbours starts again. `None` if its failure has
/// another cause, or it has not failed. `errors` and `output` are the ends of what it has written.
pub fn repeated_alone(outcome: &Outcome, errors: &str, output: &str) -> Option<Outcome> {
    let is_harmed = |status| may_be_harm(status, errors, output);
    match outcome {
        Outcome::Batch { ended } => {
            let mut ended = ended.clone();
            ended.last_mut().filter(|last| is_harmed(last.status))?.status = ExitStatus::Requeued;
            Some(Outcome::Batch { ended })
        }
        // Its node has named another cause.
        Outcome::Failed { out_of_memory: false, .. } => None,
        _ => is_harmed(outcome.into())
            .then(|| Outcome::gave_way("it failed beside other runs on its GPU".into())),
    }
}

fn may_be_harm(status: ExitStatus, errors: &str, output: &str) -> bool {
    match status {
        // Many runs are meant to reach their time limit, and a repetition would double that limit.
        ExitStatus::SUCCESS | ExitStatus::Lost | ExitStatus::Requeued | ExitStatus::TimeLimit => {
            false
        }
        ExitStatus::Signal(signal) => FATAL_SIGNALS.contains(&signal),
        ExitStatus::Code(code @ SIGNAL_CODES..=192) => {
            FATAL_SIGNALS.contains(&(code - SIGNAL_CODES))
        }
        ExitStatus::Code(_) => {
            !names_other_cause(errors) || has_clear_sign(errors) || has_clear_sign(output)
        }
    }
}

fn has_clear_sign(text: &str) -> bool {
    let text = text.to_lowercase().replace([' ', '_'], "");
    CLEAR_SIGNS.iter().any(|sign| text.contains(sign))
}

fn names_other_cause(errors: &str) -> bool {
    let start = errors.floor_char_boundary(errors.len().saturating_sub(LAST_ERROR_BYTES));
    let errors = &errors[start..];
    let own_lines = errors.lines().filter(|line| !line.starts_with("gpuvine: "));
    // The paths of a job have this name, which contains one of the signs.
    let text = own_lines.collect::<Vec<_>>().join(" ").to_lowercase().replace("gpuvine", "");
    !text.trim().is_empty() && !SIGNS.iter().any(|sign| text.contains(sign))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_repeated(code: i32, errors: &str, output: &str) -> bool {
        repeated_alone(&Outcome::Exited { code }, errors, output).is_some()
    }

    #[test]
    fn a_lack_of_memory_is_recognized_in_the_words_of_any_library() {
        for errors in [
            "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB",
            "RuntimeError: cuDNN error: CUDNN_STATUS_INTERNAL_ERROR",
            "XlaRuntimeError: RESOURCE_EXHAUSTED: Failed to launch a kernel",
            "terminate called after throwing an instance of 'std::bad_alloc'",
            "",
            "gpuvine: the project is in /p\n",
        ] {
            assert!(is_repeated(1, errors, ""), "{errors}");
        }
        assert!(is_repeated(1, "a warning", "error: Out of memory"));
        assert!(is_repeated(139, "Segmentation fault", ""));
        assert!(is_repeated(1, "a warning", "cuMemAlloc: CUDA_ERROR_OUT_OF_MEMORY"));
        assert!(is_repeated(1, &format!("CUDA out of memory{}", "\nrank 0 ended".repeat(999)), ""));
    }

    #[test]
    fn a_failure_with_another_cause_is_final() {
        let traceback = "File \"/var/lib/gpuvine/train.py\"\nValueError: the loss is NaN";
        assert!(!is_repeated(1, traceback, "allocated 2 GiB"));
        assert!(!is_repeated(0, "CUDA out of memory, trying a smaller batch", ""));
        assert!(!is_repeated(143, "", ""));
        assert_eq!(repeated_alone(&Outcome::time_limit_reached(60), "", ""), None);
        assert_eq!(repeated_alone(&Outcome::Signaled { signal: 15 }, "", ""), None);
        assert_eq!(repeated_alone(&Outcome::gpu_lost("it has fallen off".into()), "", ""), None);
    }
}
