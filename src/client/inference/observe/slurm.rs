//! Finds the start-up code of a training that takes a variable of Slurm for a sign of `srun`, and
//! the code that needs the value of that variable. In doubt, code needs the value.

use super::code::{Code, Language};
use crate::client::inference::facts::SlurmTest;

/// The variables with the id of the job, and those with the rank and the number of processes.
const OF_JOB: [&str; 2] = ["SLURM_JOBID", "SLURM_JOB_ID"];
const OF_RANKS: [&str; 3] = ["SLURM_LOCALID", "SLURM_NTASKS", "SLURM_PROCID"];

/// Parts of statements that end a program.
const FAILURES: [&str; 3] = ["raise ", "exit(", "parser.error("];

/// What one file does with a variable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    tests: bool,
    needs_value: bool,
}

/// A line of Python that is neither empty nor a comment.
#[derive(Clone, Copy)]
struct Line<'a> {
    indent: usize,
    text: &'a str,
}

pub(super) fn tests_in(code: &[Code]) -> Vec<SlurmTest> {
    let mentioning: Vec<&Code> = code.iter().filter(|code| code.text.contains("SLURM_")).collect();
    let mut tests = Vec::new();
    for variable in OF_JOB.into_iter().chain(OF_RANKS) {
        let usages = || mentioning.iter().map(|code| (&code.name, usage(code, variable)));
        if let Some((file, _)) = usages().find(|(_, usage)| usage.tests) {
            let reader =
                usages().find(|(_, usage)| usage.needs_value).map(|(name, _)| name.clone());
            tests.push(SlurmTest { variable, file: file.clone(), reader });
        }
    }
    tests
}

fn usage(code: &Code, variable: &str) -> Usage {
    let lines = code
        .text
        .lines()
        .map(|line| Line { indent: line.len() - line.trim_start().len(), text: line.trim() });
    let lines: Vec<Line<'_>> =
        lines.filter(|line| !line.text.is_empty() && !line.text.starts_with('#')).collect();

    // Code that only names its files after the job must keep the id.
    let is_start_up = code.language == Language::Python
        && (OF_RANKS.contains(&variable) || lines.iter().any(|line| requires_rank(line.text)));
    let test = lines.iter().position(|line| is_test(line.text, variable));
    match test {
        Some(test) if is_start_up && !fails_without(&lines[test..]) => {
            Usage { tests: true, needs_value: is_read_anyway(&lines, test, variable) }
        }
        _ => {
            Usage { tests: false, needs_value: lines.iter().any(|line| names(line.text, variable)) }
        }
    }
}

/// Whether a line fails without a variable that `srun` sets for each process.
fn requires_rank(line: &str) -> bool {
    let mut found = OF_RANKS.iter().filter_map(|variable| around(line, variable));
    found.any(|(before, _)| before.ends_with('['))
}

fn names(line: &str, variable: &str) -> bool {
    line.split(|sign: char| !sign.is_alphanumeric() && sign != '_').any(|word| word == variable)
}

/// The parts of a line before and after a string with the name of the variable.
fn around<'a>(line: &'a str, variable: &str) -> Option<(&'a str, &'a str)> {
    let (before, after) = line.split_once(variable)?;
    before.strip_suffix(['"', '\'']).zip(after.strip_prefix(['"', '\'']))
}

/// Whether a line is like `"NAME" in os.environ`, or `if os.getenv("NAME"):`.
fn is_test(line: &str, variable: &str) -> bool {
    let Some((before, after)) = around(line, variable) else { return false };
    let after_call = after.split_once(')').map_or("", |(_, rest)| rest);
    after.starts_with(" in ")
        || after.starts_with(" not in ")
        || before.ends_with('(') && (is_condition(line) || after_call.starts_with(" is "))
}

fn is_condition(line: &str) -> bool {
    line.starts_with("if ") || line.starts_with("elif ")
}

/// Whether a test is true without the variable.
fn is_negative(test: &str) -> bool {
    [" not in ", " is None", "if not "].iter().any(|sign| test.contains(sign))
}

/// Whether the program ends if the test in the first of these lines does not find the variable.
fn fails_without(lines: &[Line<'_>]) -> bool {
    let test = lines[0];
    if !is_condition(test.text) {
        return test.text.starts_with("assert");
    }
    let branch = if is_negative(test.text) { lines } else { &lines[block(lines).len()..] };
    let is_taken = is_negative(test.text)
        || branch
            .first()
            .is_some_and(|line| line.indent == test.indent && line.text.starts_with("else"));
    is_taken
        && block(branch).iter().any(|line| FAILURES.iter().any(|part| line.text.contains(part)))
}

/// The first of these lines, and the lines that are indented below it.
fn block<'a>(lines: &'a [Line<'a>]) -> &'a [Line<'a>] {
    let inner = lines[1..].iter().take_while(|line| line.indent > lines[0].indent);
    &lines[..=inner.count()]
}

/// Whether a file also reads the variable where the test at this index does not guard that.
fn is_read_anyway(lines: &[Line<'_>], test: usize, variable: &str) -> bool {
    let Line { indent, text } = lines[test];
    // Start-up code computes a port from the id. As a text, the id is a part of a name.
    let is_text = |line: &Line<'_>| is_read(line.text, variable) && !line.text.contains("int(os.");
    if OF_JOB.contains(&variable) && lines.iter().any(is_text) {
        return true;
    }

    // A test that is no condition is in a helper, whose callers may be in any function.
    let deepest = if is_condition(text) { indent } else { 0 };
    // After a negative test, the code usually returns.
    let end = if is_negative(text) { test } else { lines.len() };

    let mut unguarded = lines[..end].iter().filter(|line| line.indent <= deepest);
    unguarded.any(|line| is_read(line.text, variable))
}

/// Whether a line takes the value of the variable, and is no test.
fn is_read(line: &str, variable: &str) -> bool {
    let ends = ["environ[", "environ.get(", "getenv("];
    let mut befores =
        line.match_indices(variable).map(|(at, _)| line[..at].trim_end_matches(['"', '\'']));
    let is_lookup = befores.any(|before| ends.iter().any(|end| before.ends_with(end)));
    is_lookup && (line.matches(variable).count() > 1 || !is_test(line, variable))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TESTS: Usage = Usage { tests: true, needs_value: false };
    const NEEDS: Usage = Usage { tests: false, needs_value: true };
    const BOTH: Usage = Usage { tests: true, needs_value: true };

    fn usage_in(language: Language, text: &str) -> Usage {
        let text = text.replace("JOB", "SLURM_JOB_ID");
        usage(&Code { name: String::new(), language, text }, "SLURM_JOB_ID")
    }

    #[test]
    fn only_start_up_code_that_goes_on_without_a_variable_tests_it() {
        for (lines, expected) in [
            ("elif 'JOB' in os.environ:\n  a = int(os.environ['JOB'])\nelse:\n  return", TESTS),
            ("  return \"JOB\" in os.environ\ndef f():\n  a = int(os.environ['JOB'])", TESTS),
            ("if os.getenv('JOB'):", TESTS),
            ("on_slurm = os.environ.get('JOB') is not None", TESTS),
            ("if 'JOB' not in os.environ:\n  return\na = int(os.environ['JOB'])", TESTS),
            ("if 'JOB' in os.environ:\n  out = 'runs/' + os.environ['JOB']", BOTH),
            ("out = os.environ['JOB'] if 'JOB' in os.environ else 'local'", NEEDS),
            ("def f():\n  if 'JOB' in os.environ:\n    pass\nout = int(os.environ['JOB'])", BOTH),
            ("name = os.environ.get('JOB', 'local')", NEEDS),
            ("if os.environ['JOB'] == '1':", NEEDS),
            ("assert 'JOB' in os.environ", NEEDS),
            ("if 'JOB' not in os.environ:\r\n  print('no')\r\n\r\n  sys.exit(1)", NEEDS),
            ("if 'JOB' not in os.environ: raise OSError", NEEDS),
            ("if 'JOB' in os.environ:\n  pass\nelse:\n  raise OSError", NEEDS),
            ("# if 'JOB' in os.environ:", Usage::default()),
        ] {
            let start_up = format!("{lines}\nrank = os.environ['SLURM_PROCID']");
            assert_eq!(usage_in(Language::Python, &start_up), expected, "{lines}");
            assert!(!usage_in(Language::Python, lines).tests, "{lines}");
        }
    }

    #[test]
    fn a_script_needs_each_variable_that_it_names() {
        for line in ["out=runs/$JOB/ckpt", "tee $JOB.log", "echo ${JOB}x"] {
            assert_eq!(usage_in(Language::Shell, line), NEEDS, "{line}");
        }
        assert_eq!(usage_in(Language::Shell, "echo $JOB_OLD"), Usage::default());
    }
}
