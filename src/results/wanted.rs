//! What `--out` names in a new job, and what its user is told about that before the start.

use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use serde_bytes::ByteBuf;

use crate::api::{JobView, Results};
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::client::progress::{Progress, size};
use crate::client::project::outside::OutsideResult;
use crate::client::project::{Chosen, Earlier, Project, RESULTS_MAX};
use crate::client::task_files::files_of;
use crate::content::ranks::RANK_SUFFIX;
use crate::content::{Selection, side_files};
use crate::fs::stamp::file_time;
use crate::model::array::PLACES_MAX;
use crate::model::folder::{PATTERNS_MAX, resolve};
use crate::model::outside::OUTSIDE;
use crate::model::results::Wanted;
use crate::model::shell_command::ShellCommand;
use crate::model::text::{escape_glob, printable, printable_bytes};

/// How the names of SQLite databases end.
pub(crate) const DATABASES: [&str; 3] = [".db", ".sqlite", ".sqlite3"];

/// Most elements of an array with `--out`. The download asks for each of them.
pub(crate) const ELEMENTS_MAX: usize = 20_000;

/// How many of the results that are left out are named.
const NAMED_MAX: usize = 5;

/// Further endings of DuckDB. Several jobs cannot write to such a database, so it is not shared.
const OF_DUCKDB: [&str; 2] = [".ddb", ".duckdb"];

/// The results that a user wants, checked before the job is submitted. `None` if there are none.
pub(crate) fn wanted(
    args: &JobOptions,
    project: Option<&Project>,
) -> Result<Option<Results>, Error> {
    let named = &args.out;
    if named.is_empty() {
        return Ok(None);
    }
    if args.chdir.is_some() {
        let told = "--out: with --chdir, the files of the job stay in that directory of the node";
        return Err(Error::usage(told).hint("leave out one of the two"));
    }
    // Without a project, each element has a folder that only the home can find.
    let most = if project.is_some() { ELEMENTS_MAX } else { PLACES_MAX };
    if args.array.as_ref().is_some_and(|array| array.indexes.len() as usize > most) {
        let told =
            format!("--out: results are downloaded only for arrays of up to {most} elements");
        return Err(Error::usage(told).hint("submit several smaller arrays"));
    }
    let root = match project {
        Some(project) => project.root.clone(),
        None => std::env::current_dir()?,
    };
    let folder = project.map(|project| project.folder.as_path()).unwrap_or_else(|| Path::new(""));
    let patterns = named.iter().map(|named| match pattern(named, &root, folder) {
        Ok(pattern) if project.is_none() && pattern.starts_with(OUTSIDE) => Err(outside(named)),
        pattern => pattern,
    });
    let mut patterns = patterns.collect::<Result<Vec<String>, Error>>()?;
    let is_database =
        |it: &&String| DATABASES.iter().chain(&OF_DUCKDB).any(|end| it.ends_with(end));
    let logs: Vec<String> = patterns.iter().filter(is_database).map(|it| side_files(it)).collect();
    patterns.extend(logs);
    if args.has_several_nodes() {
        let files = patterns[..named.len()].iter().filter(|pattern| !root.join(pattern).is_dir());
        let of_ranks: Vec<_> = files.map(|file| format!("{file}{RANK_SUFFIX}*")).collect();
        patterns.extend(of_ranks.into_iter().take(PATTERNS_MAX.saturating_sub(patterns.len())));
    }
    Selection::new(&patterns).map_err(|error| Error::usage(format!("--out: {error}")))?;
    if args.detach && root.to_str().is_none() {
        let told =
            format!("--out: {} is not valid UTF-8, so it works only without -d", root.display());
        return Err(Error::usage(told));
    }
    let cannot = |error| {
        let told = format!("--out: cannot write into {}: {error}", root.display());
        Error::usage(told).hint("start the job in a directory that you may change")
    };
    // This creates a file.
    File::open(&root).and_then(|root| file_time(&root.into())).map_err(cannot)?;
    let up = vec![".."; folder.components().count()].join("/");
    let wanted = Wanted { folder: ByteBuf::from(up), patterns, changed: true, bytes_max: u64::MAX };
    // Without a time in `since`, the daemons of earlier versions compare hashes, too.
    Ok(Some(Results { root, wanted, named: named.clone(), ..Results::default() }))
}

/// Tells a user which results a job will not find, although it would locally.
pub(crate) fn tell_unseen(args: &JobOptions, has_project: bool, progress: &dyn Progress) {
    if args.out.is_empty() {
        return;
    }
    let named = printable(&args.out.join(", "));
    if !args.after.is_empty() && !has_project {
        progress.message(
            "the job starts without the results of the jobs that it waits for, as \
             no project is sent",
        );
    }
    if args.array.is_some()
        && args.each.is_empty()
        && !args.preemptible
        && args.out_shared.is_empty()
        && (args.retries.is_some() || args.restart_on.is_some())
    {
        progress.message(&format!(
            "an element that starts again gets {named} as it is now, without its own checkpoints; \
             if it needs them, use --out-shared"
        ));
    }
}

/// Tells the user which earlier results a job gets. `chosen` is `None` if no project is sent.
pub(crate) fn tell_earlier(
    results: &Results,
    earlier: &Earlier,
    chosen: Option<&Chosen>,
    progress: &dyn Progress,
    quiet: bool,
) {
    const KEPT: &str = "existing files are kept, and new files with the same names are renamed";
    let named = if earlier.is_inferred {
        "your data and results".to_owned()
    } else {
        printable(&results.named.join(", "))
    };
    let Some(chosen @ Chosen { files, bytes, are_too_many, are_sent, .. }) = chosen else {
        let is_here = |path: &String| results.root.join(path).symlink_metadata().is_ok();
        if results.wanted.patterns.iter().any(is_here) {
            progress
                .message(&format!("the job starts without {named}, as no project is sent; {KEPT}"));
        }
        return;
    };
    if let Some(limit) = earlier.bytes_max
        && *are_sent
    {
        tell_choice(chosen, limit, progress);
    }
    let all = format!("{}, {}", files_of(files.len()), size(*bytes));
    // Noted even before there are any files: the results of the last run are no news to its user.
    let has_all = *are_sent || files.is_empty();
    let is_news = has_all && progress.note(&format!("--out {named}"));
    let (told, is_warning) = match earlier.bytes_max {
        _ if files.is_empty() && !are_too_many => return,
        // The lines about the additions have named inferred files.
        _ if *are_sent && (!is_news || earlier.is_inferred) => return,
        _ if *are_sent => (format!("the job starts with the files in {named}: {all}"), false),
        None => (format!("the job starts without the files in {named}; {KEPT}"), false),
        Some(_) => {
            let why = format!("it has more than {RESULTS_MAX} files; name a smaller directory");
            (format!("the job starts without the files in {named}: {why}; {KEPT}"), true)
        }
    };
    if is_warning || !quiet {
        progress.message(&told);
    }
}

/// Names the results that are here, but that the job will not use.
fn tell_choice(chosen: &Chosen, limit: u64, progress: &dyn Progress) {
    if let Some(beside) = &chosen.newer_beside {
        let own = beside.rsplit_once(".job-").map_or("", |(own, _)| own);
        let rename = ShellCommand::new("mv --").arg(beside).arg(own);
        progress.message(&format!(
            "the job starts with your {}, but an earlier job has written a newer version; to use \
             that one: {rename}",
            printable(own)
        ));
    }

    let (paths, bytes @ 1..) = &chosen.too_old else { return };
    let mut names: Vec<_> =
        paths.iter().take(NAMED_MAX).map(|path| printable_bytes(path)).collect();
    if paths.len() > NAMED_MAX {
        names.push(format!("{} more", paths.len() - NAMED_MAX));
    }
    progress.message(&format!(
        "the job starts without {} of older results, because of the limit of {}: {}; to send all, \
         add --upload-max {}GB",
        size(*bytes),
        size(limit),
        names.join(", "),
        (chosen.bytes + bytes).div_ceil(1_000_000_000),
    ));
}

/// A pattern relative to the topmost folder.
pub(crate) fn pattern(named: &str, root: &Path, folder: &Path) -> Result<String, Error> {
    if let Some(outside) = OutsideResult::of(named, root, folder) {
        return Ok(outside.pattern());
    }
    let path = match Path::new(named).strip_prefix(root) {
        Ok(inside) => resolve(b"", inside.as_os_str().as_bytes()),
        Err(_) => {
            let folder = escape_glob(&folder.to_string_lossy());
            resolve(folder.as_bytes(), named.as_bytes())
        }
    };
    path.and_then(|path| String::from_utf8(path).ok()).ok_or_else(|| outside(named))
}

/// Whether a job has an `--out`, typed or inferred.
pub(crate) fn has_results(job: &JobView) -> bool {
    job.details.brings_results
        || job.results.is_some()
        || option_values(job, "--out=").next().is_some()
}

/// The `--out` of a job that has started in this folder of a project, as patterns from its top.
pub(crate) fn patterns_of(job: &JobView, root: &Path, folder: &Path) -> Vec<String> {
    let typed = option_values(job, "--out=").flat_map(|named| pattern(named, root, folder));
    typed.chain(job.details.results.iter().cloned()).collect()
}

/// The values of the options of a job that begin like `--out=`.
pub(crate) fn option_values<'a>(job: &'a JobView, start: &'a str) -> impl Iterator<Item = &'a str> {
    let words = job.command_line.iter().flat_map(|line| &line.words);
    words.take_while(|word| *word != "--").filter_map(move |word| word.strip_prefix(start))
}

fn outside(named: &str) -> Error {
    let told = format!("--out {}: not in the directory that is sent", printable(named));
    Error::usage(told).hint("in the directory of a project, name a path in it or beside it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_start_where_the_user_is() {
        let pattern =
            |named: &str| pattern(named, Path::new("/home/ada/x"), Path::new("src[1]/in")).ok();
        for (named, expected) in [
            ("runs", "src[[]1[]]/in/runs"),
            ("./runs/", "src[[]1[]]/in/runs"),
            ("../../runs/*.pt", "runs/*.pt"),
            ("/home/ada/x/runs", "runs"),
            ("../..", ""),
        ] {
            assert_eq!(pattern(named).as_deref(), Some(expected), "{named}");
        }
        let outside = pattern("../../../runs").unwrap();
        assert!(outside.starts_with(OUTSIDE) && outside.ends_with("-runs/runs"), "{outside}");
        assert_eq!(pattern("/home"), None);
    }
}
