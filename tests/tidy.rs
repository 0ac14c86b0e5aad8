//! Project rules as tests. Each test is one rule; a failure names the file, the line and the
//! reason.
//!
//! Rules that clippy can check are configured in `Cargo.toml` and `.clippy.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

/// A source file: its path from the root of the project, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.into(), text: text.into() }
    }

    /// Lines without comment lines, numbered from 1.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = (1..).zip(self.text.lines());
        lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    fn is_test(&self) -> bool {
        self.path.ends_with("tests.rs") || self.path.starts_with("tests/")
    }

    /// Number of lines before the tests at the end of a file.
    fn logic(&self) -> usize {
        let tests = self.text.lines().position(|line| line.starts_with("#[cfg(test)]"));
        // `#[cfg(test)] mod tests;` near the top means that the tests are in another file.
        let ends = tests.filter(|at| {
            self.text.lines().nth(at + 1).is_some_and(|line| line.trim_end().ends_with('{'))
        });
        ends.unwrap_or_else(|| self.text.lines().count())
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    let mut folders: Vec<PathBuf> = ["src", "tests", "testnet"].map(|dir| root.join(dir)).into();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ext| ext == "rs") {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                found.push(Source { path: name, text: fs::read_to_string(&path).unwrap() });
            }
        }
    }
    assert!(found.len() > 50, "the sources are found");
    found
}

/// Applies a rule to every file and lists all violations.
fn enforce(reason: &str, rule: impl Fn(&Source) -> Vec<usize>) {
    let mut broken = String::new();
    for source in sources() {
        for line in rule(&source) {
            writeln!(broken, "  {}:{line}", source.path).unwrap();
        }
    }
    assert!(broken.is_empty(), "{reason}:\n{broken}");
}

/// Lines of code that contain one of these words.
fn lines_with(source: &Source, words: &[&str]) -> Vec<usize> {
    let hits = |line: &str| words.iter().any(|word| line.contains(word));
    source.code().filter(|(_, line)| hits(line)).map(|(number, _)| number).collect()
}

/// Allowed imports: each part, and the parts that it may import besides itself. Parts that are not
/// listed (`cli`, `daemon`) may import everything; `cli` has a rule of its own.
const IMPORTS: [(&str, &[&str]); 25] = [
    ("model", &[]),
    ("core::mesh", &["model"]),
    ("core::scheduler", &["model"]),
    ("core::jobs", &["model"]),
    ("core::executor", &["model"]),
    ("core::policy", &["model"]),
    ("core", &["model"]),
    ("clock", &["model"]),
    ("config", &["model"]),
    ("wire", &["core::mesh", "model"]),
    ("api", &["clock", "core", "metrics", "model"]),
    ("auth", &["core::mesh", "model", "wire"]),
    (
        "client",
        &[
            "api", "clock", "config", "content", "fs", "metrics", "model", "results", "runtime",
            "slurm", "wire",
        ],
    ),
    ("results", &["api", "client", "clock", "content", "fs", "model", "runtime"]),
    ("proxy", &["api", "clock", "core::policy", "fs", "model", "runtime::os::guests", "wire"]),
    ("fs", &["model"]),
    ("metrics", &["model"]),
    (
        "content",
        &[
            "clock",
            "fs",
            "model",
            "results::index",
            "results::limits",
            "results::marks",
            "results::rule",
            "results::scope",
            "runtime",
            "wire",
        ],
    ),
    ("gpu", &["clock", "model"]),
    ("inside", &["model", "wire"]),
    ("net", &["core::mesh", "core::policy", "model", "wire"]),
    ("runtime", &["clock", "fs", "model"]),
    ("slurm", &["model"]),
    ("steps", &["api", "clock", "inside", "model", "runtime", "signals", "slurm", "wire"]),
    ("store", &["auth", "clock", "core::jobs", "fs", "model"]),
];

/// What all parts may import, except the core and the model.
const FOR_ALL: [&str; 3] = ["best_effort", "spawn", "warnings"];

/// Whether a path is a module or an item in it.
fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Expands a path in code, or a group of paths: `a::b::{c, d::e}`.
fn paths(text: &str) -> Vec<String> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let end = text.find(|c| !is_part(c)).unwrap_or(text.len());
    let (path, rest) = (text[..end].trim_end_matches("::"), &text[end..]);
    let Some(group) = rest.strip_prefix('{').filter(|_| text[..end].ends_with("::")) else {
        return vec![path.to_owned()];
    };
    let (mut depth, mut start, mut found) = (0, 0, Vec::new());
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                let item = paths(group[start..at].trim());
                found.extend(item.iter().map(|item| format!("{path}::{item}")));
                start = at + 1;
                if c == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    found
}

impl Source {
    /// The module path of the file: `core::mesh::election`.
    fn module(&self) -> Option<String> {
        let path = self.path.split_once("src/")?.1.strip_suffix(".rs")?;
        (!self.is_test() && path != "lib" && path != "main").then(|| path.replace('/', "::"))
    }

    /// The paths that the file imports from this crate, without those of its tests.
    fn imports(&self) -> Vec<String> {
        let Some(module) = self.module() else { return Vec::new() };
        let code: Vec<&str> = self.code().map(|(_, line)| line).collect();
        let code = code.join("\n");
        let code = code.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let mut found = Vec::new();
        for (at, _) in code.match_indices("::") {
            let start = code[..at].rfind(|c: char| !c.is_alphanumeric() && c != '_');
            let (before, first) = code[..at].split_at(start.map_or(0, |start| start + 1));
            let from = match first {
                _ if before.ends_with("::") => continue,
                "crate" => String::new(),
                "self" => module.clone(),
                "super" => module.rsplit_once("::").map_or("", |(above, _)| above).to_owned(),
                inner if code.contains(&format!("mod {inner};")) => format!("{module}::{inner}"),
                _ => continue,
            };
            found.extend(paths(&code[at..]).iter().map(|path| format!("{from}{path}")));
        }
        found.iter().map(|path| path.trim_start_matches("::").to_owned()).collect()
    }
}

fn forbidden_imports(source: &Source) -> Vec<String> {
    let Some(module) = source.module() else { return Vec::new() };
    let Some((part, may)) = IMPORTS.iter().find(|(part, _)| is_within(&module, part)) else {
        return Vec::new();
    };
    let is_pure = ["core", "model"].iter().any(|pure| is_within(&module, pure));
    let may = may.iter().chain(FOR_ALL.iter().filter(|_| !is_pure));
    let allowed = |path: &String| {
        path.is_empty() || is_within(path, part) || may.clone().any(|may| is_within(path, may))
    };
    source.imports().into_iter().filter(|path| !allowed(path)).collect()
}

#[test]
fn nobody_imports_from_above() {
    let broken: Vec<_> = sources()
        .iter()
        .flat_map(|source| {
            forbidden_imports(source).into_iter().map(|it| (source.path.clone(), it))
        })
        .collect();
    assert!(broken.is_empty(), "see IMPORTS in tests/tidy.rs: {broken:#?}");
}

#[test]
fn an_import_from_above_is_seen() {
    let bad = "//! x\nuse crate::model::id;\nuse crate::net;\nuse crate::core::{jobs, mesh::x};\n";
    let bad = Source::new("src/core/mesh/election.rs", bad);
    assert_eq!(forbidden_imports(&bad), ["net", "core::jobs"]);
}

/// The imports that are part of a circle of any length. A file in `foo/` may use `foo.rs`.
fn circular_imports(sources: &[Source]) -> Vec<String> {
    let modules: Vec<String> = sources.iter().filter_map(Source::module).collect();
    let module_of = |path: String| {
        let within = modules.iter().filter(|module| is_within(&path, module));
        within.max_by_key(|module| module.len())
    };
    let mut imports: BTreeMap<String, BTreeSet<&String>> = BTreeMap::new();
    for source in sources {
        let Some(from) = source.module() else { continue };
        let imported = source.imports().into_iter().filter_map(module_of);
        let imported = imported.filter(|to| !is_within(&from, to)).collect();
        imports.insert(from, imported);
    }
    let mut circular = Vec::new();
    for (to, next) in &imports {
        let mut reached = BTreeSet::new();
        let mut open = Vec::from_iter(next);
        while let Some(module) = open.pop() {
            if reached.insert(*module) {
                open.extend(&imports[*module]);
            }
        }
        let closing = reached.into_iter().filter(|from| imports[*from].contains(to));
        circular.extend(closing.map(|from| format!("{from} -> {to}")));
    }
    circular
}

#[test]
fn imports_form_no_circle() {
    let circular = circular_imports(&sources());
    assert!(circular.is_empty(), "these imports form circles: {circular:#?}");
}

#[test]
fn a_circle_through_an_inner_module_is_seen() {
    let sources = [
        Source::new("src/a.rs", "use self::inner::X;"),
        Source::new("src/a/inner.rs", "use super::Y;\nuse crate::b;"),
        Source::new("src/b.rs", "use crate::{a, c};"),
        Source::new("src/c.rs", ""),
    ];
    assert_eq!(circular_imports(&sources), ["b -> a", "a -> a::inner", "a::inner -> b"]);
}

fn impure(source: &Source) -> Vec<usize> {
    if !source.path.starts_with("src/core") && !source.path.starts_with("src/model") {
        return Vec::new();
    }
    lines_with(
        source,
        &[
            "tokio",
            "libp2p",
            "std::net",
            "std::fs",
            "std::thread",
            "std::env",
            "std::process",
            "std::time::Instant",
            "SystemTime",
            "HashMap",
            "HashSet",
            "rand::rng(",
            "thread_rng",
        ],
    )
}

#[test]
fn the_core_is_pure() {
    enforce(
        "src/core and src/model must be deterministic: no I/O, clocks, threads or hash maps",
        impure,
    );
    let bad = Source::new("src/core/x.rs", "use std::collections::HashMap;\n");
    assert_eq!(impure(&bad), [1]);
}

#[test]
fn the_daemon_does_not_import_the_client() {
    enforce("give what both need a place below them", |source| {
        let is_daemon = source.path.starts_with("src/daemon");
        if is_daemon { lines_with(source, &["crate::client"]) } else { Vec::new() }
    });
}

#[test]
fn tasks_are_spawned_in_one_file() {
    enforce("use src/spawn.rs, which keeps the program small", |source| {
        let is_product = source.path.starts_with("src/") && !source.is_test();
        let found = lines_with(source, &["tokio::spawn", "spawn_blocking"]).into_iter();
        let is_wrong =
            |line: &usize| is_product && source.path != "src/spawn.rs" && *line <= source.logic();
        found.filter(is_wrong).collect()
    });
}

#[test]
fn only_the_command_line_starts_and_founds_daemons() {
    enforce("cli uses the API, except in commands that run without a daemon", |source| {
        let may = ["up", "init", "invite", "expel", "autostart", "start", "uninstall"];
        let may = may.map(|file| format!("src/cli/{file}.rs"));
        if !source.path.starts_with("src/cli") || may.contains(&source.path) {
            return Vec::new();
        }
        lines_with(source, &["crate::daemon"])
    });
}

/// The files that remove a folder of a node without a `Permit`. Their folders are temporary, or
/// copies that no user has written.
const REMOVE_FOLDERS: [&str; 16] = [
    "src/content/link.rs",
    "src/runtime.rs",
    "src/runtime/prepare/packages/ahead.rs",
    "src/runtime/prepare/places.rs",
    "src/runtime/prepare/python.rs",
    "src/runtime/storage/archive/cleaner.rs",
    "src/runtime/storage/beside_project.rs",
    "src/runtime/storage/blank_folder.rs",
    "src/runtime/storage/copies.rs",
    "src/runtime/storage/moving.rs",
    "src/runtime/storage/removal.rs",
    "src/runtime/storage/shared_paths.rs",
    "src/runtime/storage/spare_copies.rs",
    "src/runtime/storage/task_files.rs",
    "src/runtime/supervisor/sandbox.rs",
    "src/runtime/supervisor/temporary.rs",
];

fn removes_folders(source: &Source) -> Vec<usize> {
    let is_of_node =
        ["src/content", "src/daemon", "src/runtime"].iter().any(|it| source.path.starts_with(it));
    if !is_of_node || source.is_test() || REMOVE_FOLDERS.contains(&source.path.as_str()) {
        return Vec::new();
    }
    let names_it = |import: &str| {
        import.split(|it: char| !it.is_alphanumeric() && it != '_').any(|it| it == "remove")
    };
    let mut imports =
        source.text.split("task_folders::").skip(1).filter_map(|it| it.split(';').next());
    let mut found = lines_with(source, &["remove_folder"]);
    if source.path.starts_with("src/daemon/executor")
        || source.path.starts_with("src/runtime/storage")
    {
        found.extend(lines_with(source, &["remove_dir_all("]));
    }
    found.retain(|line| *line <= source.logic());
    found.extend(imports.any(names_it).then_some(1));
    found
}

#[test]
fn what_a_node_keeps_is_removed_only_with_a_permit() {
    enforce("ask `may_remove` of src/runtime/storage/removal.rs", removes_folders);
    for bad in ["use super::task_folders::{\n    WORK, remove,\n};\n", "fs::remove_dir_all(it)?;\n"]
    {
        assert_eq!(removes_folders(&Source::new("src/runtime/storage/x.rs", bad)), [1]);
    }
}

fn decides_where_jobs_run(source: &Source) -> Vec<usize> {
    let is_product = source.path.starts_with("src/") && !source.is_test();
    if !is_product || source.path.starts_with("src/core/scheduler/") {
        return Vec::new();
    }
    lines_with(source, &["could_fill", "placement::explain", "explain_among"])
}

#[test]
fn only_the_scheduler_decides_whether_a_job_may_run_on_a_node() {
    enforce("ask `JobTerms` of src/core/scheduler/eligibility.rs", decides_where_jobs_run);
    let bad = Source::new("src/daemon/x.rs", "let fits = could_fill(need, report);\n");
    assert_eq!(decides_where_jobs_run(&bad), [1]);
}

fn spells_an_option(source: &Source) -> Vec<usize> {
    let is_product = source.path.starts_with("src/") && !source.is_test();
    if !is_product || source.path == "src/model/compat/variables.rs" {
        return Vec::new();
    }
    let variables = include_str!("../src/model/compat/variables.rs").split('"');
    let names: Vec<&str> = variables.filter(|text| text.starts_with("GPUVINE_")).collect();
    lines_with(source, &names)
}

#[test]
fn only_one_file_knows_the_variables_that_carry_options() {
    enforce("use `TaskOptions` of src/model/compat/task.rs", spells_an_option);
    let bad = Source::new("src/daemon/x.rs", "const PLAN: &str = \"GPUVINE_PLAN\";\n");
    assert_eq!(spells_an_option(&bad), [1]);
}

#[test]
fn every_file_says_what_it_is_for() {
    enforce("a file must begin with a `//!` comment that says what it is for", |source| {
        if source.text.starts_with("//! ") { Vec::new() } else { vec![1] }
    });
}

/// The first line that is beyond the limit of its file. Blank lines do not count.
fn line_beyond_limit(source: &Source) -> Vec<usize> {
    let (counted, limit) = if source.path == "src/main.rs" || source.path == "src/lib.rs" {
        (usize::MAX, 100)
    } else if source.is_test() {
        (usize::MAX, 800)
    } else {
        (source.logic(), 500)
    };

    let lines = (1..).zip(source.text.lines()).take(counted);
    let filled = lines.filter(|(_, line)| !line.trim().is_empty());
    filled.skip(limit).take(1).map(|(number, _)| number).collect()
}

#[test]
fn files_are_small() {
    enforce(
        "files have at most 500 lines without tests; test files 800, main.rs and lib.rs 100",
        line_beyond_limit,
    );
    assert!(line_beyond_limit(&Source::new("src/x.rs", &"step();\n\n".repeat(500))).is_empty());
    assert_eq!(line_beyond_limit(&Source::new("src/x.rs", &"step();\n".repeat(501))), [501]);
}

#[test]
fn folders_have_names_and_no_mod_rs_and_no_drawers() {
    let drawers = ["mod", "utils", "helpers", "common", "misc", "manager", "types"];
    enforce("use foo.rs instead of foo/mod.rs, and name each file after its subject", |source| {
        let stem = Path::new(&source.path).file_stem().and_then(|stem| stem.to_str());
        if stem.is_some_and(|stem| drawers.contains(&stem)) { vec![1] } else { Vec::new() }
    });
}

#[test]
fn nothing_is_left_to_be_done() {
    let words = ["TO", "FIX", "XX"].map(|head| match head {
        "TO" => "TODO".to_owned(),
        "FIX" => "FIXME".to_owned(),
        other => format!("{other}X"),
    });
    enforce("open an issue instead of leaving a comment", |source| {
        let hits = |line: &str| words.iter().any(|word| line.contains(word.as_str()));
        let here = source.path == "tests/tidy.rs";
        let lines = (1..).zip(source.text.lines());
        lines.filter(|(_, line)| hits(line) && !here).map(|(number, _)| number).collect()
    });
}

/// The files that may contain unsafe code, and why.
const UNSAFE: [&str; 15] = [
    // No crate has a safe function that returns input to a terminal.
    "src/cli/question.rs",
    // Limits of a child are set between `fork` and `exec`.
    "src/slurm/limits.rs",
    // No crate has a safe function for the leases of `fcntl`.
    "src/content/whole/lease.rs",
    // Nor for `sync_file_range`.
    "src/fs/writeback.rs",
    // CUDA and NCCL are loaded at run time, and only a few of their functions are needed.
    "src/gpu/cuda.rs",
    // `nvml-wrapper` has no safe function for these calls.
    "src/gpu/nvml/limits.rs",
    "src/gpu/nvml/raw.rs",
    // It closes inherited file descriptors, which nothing else in this program owns.
    "src/runtime/os/open_files.rs",
    // `fork` is always unsafe; this process has no other threads.
    "src/runtime/supervisor/server.rs",
    // A library with a C interface.
    "testnet/fake-nvml/src/allocations.rs",
    "testnet/fake-nvml/src/cuda.rs",
    "testnet/fake-nvml/src/functions.rs",
    "testnet/fake-nvml/src/limits.rs",
    "testnet/fake-nvml/src/state.rs",
    // This file contains the search terms.
    "tests/tidy.rs",
];

#[test]
fn unsafe_code_has_its_place() {
    enforce("unsafe code is only allowed in the files listed in UNSAFE", |source| {
        if UNSAFE.contains(&source.path.as_str()) {
            return Vec::new();
        }
        lines_with(source, &["unsafe {", "unsafe fn", "unsafe impl"])
    });
}

/// Tests must wait for events, with a timeout. These files sleep for another reason.
const MAY_SLEEP: [&str; 11] = [
    // The time is virtual.
    "src/proxy/pool/tests.rs",
    // A fake CUDA that starts as slowly as the real one.
    "testnet/fake-nvml/src/cuda.rs",
    // Benchmarks that must not disturb what they measure.
    "testnet/src/live/bench/crowd.rs",
    "testnet/src/live/files.rs",
    "testnet/src/live/queue.rs",
    // A benchmark of an idle mesh.
    "testnet/src/live/bench/idle.rs",
    // A simulated user who retries while the daemon restarts.
    "tests/it/support/load.rs",
    // The sleep is the duration of a fault.
    "tests/it/jobs/arrays.rs",
    "tests/it/network/faults.rs",
    // A slow reader.
    "tests/it/jobs/streams.rs",
    // This file contains the search terms.
    "tests/tidy.rs",
];

#[test]
fn no_test_sleeps() {
    enforce("wait for an event with a timeout instead of sleeping", |source| {
        let concerned = source.is_test() || source.path.starts_with("testnet");
        if !concerned || MAY_SLEEP.contains(&source.path.as_str()) {
            return Vec::new();
        }
        lines_with(source, &["time::sleep(", "thread::sleep(", "  sleep(", "time::sleep;"])
    });
}

#[test]
fn each_rule_has_a_test_in_the_quick_tier() {
    let (_, section) = include_str!("../CONTRIBUTING.md").split_once("| rule | test |").unwrap();
    let table = section.split("\n\n").next().unwrap();
    let tests: Vec<&str> = table.split('`').skip(1).step_by(2).collect();
    let (_, rules) = include_str!("../ARCHITECTURE.md").split_once("## Rules that").unwrap();
    let rules = rules.split("\n## ").next().unwrap().matches(". **").count();
    assert_eq!(tests.len(), rules, "CONTRIBUTING.md names one test for each rule");
    let sources = sources();
    for test in tests {
        let start = format!("fn {test}(");
        let found = sources.iter().find_map(|source| source.text.split_once(&start));
        let (before, _) = found.unwrap_or_else(|| panic!("there is no test {test}"));
        let attributes = before.rsplit("\n\n").next().unwrap();
        assert!(!attributes.contains("#[ignore"), "{test} is not in the quick tier");
    }
}

#[test]
fn lines_are_short_enough_to_read() {
    // rustfmt does not break strings, so lines with strings are ignored.
    enforce("at most 100 columns", |source| {
        let long = |line: &str| line.chars().count() > 100 && !line.contains('"');
        let lines = (1..).zip(source.text.lines());
        lines.filter(|(_, line)| long(line)).map(|(number, _)| number).collect()
    });
}
