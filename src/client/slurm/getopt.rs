//! Splits a command line as `getopt_long` does, which all commands of Slurm use.
//!
//! clap does not fit: an option that takes a value gets the next word whatever it is, an optional
//! value must be attached, and each short name has to be reported as it was typed.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use crate::model::order::Order as _;

/// Old names that Slurm still accepts, each with the present one.
const ALIASES: [(&str, &str); 2] =
    [("cpu_bind", "cpu-bind"), ("tasks-per-node", "ntasks-per-node")];

/// One option on a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Given {
    /// Its long name.
    pub(crate) name: &'static str,
    /// For messages: `-p` or `--partition`.
    pub(crate) typed: String,
    /// Empty if it has none.
    pub(crate) value: OsString,
}

/// An entry of a table.
#[derive(Clone, Copy)]
struct Known {
    name: &'static str,
    letter: Option<u8>,
    takes_value: bool,
    needs_value: bool,
}

/// Returns the options before the first other word, and the words from there on. A table has words
/// such as `time:t=`: a name, its letter if it has one, and `=` if it needs a value or `?` if it
/// may have one.
///
/// # Errors
/// If an option is unknown, or lacks its value.
pub(crate) fn scan<'a>(
    tables: &[&'static str],
    mut words: &'a [OsString],
) -> Result<(Vec<Given>, &'a [OsString]), String> {
    let table = all_known(tables);
    let mut given = Vec::new();
    while let [word, rest @ ..] = words {
        let Some(mut letters) = word.as_bytes().strip_prefix(b"-").filter(|it| !it.is_empty())
        else {
            break;
        };
        words = rest;
        if letters == b"-" {
            break;
        }
        let mut add = |known: Known, typed: String, attached: Option<&[u8]>| {
            let value = match attached {
                Some(_) if !known.takes_value => return Err(format!("{typed} takes no value")),
                Some(value) => OsStr::from_bytes(value).to_owned(),
                None if known.needs_value => {
                    let next = words.split_off_first();
                    next.ok_or_else(|| format!("{typed} needs a value"))?.clone()
                }
                None => OsString::new(),
            };
            let alias = ALIASES.into_iter().find(|(alias, _)| *alias == known.name);
            given.push(Given { name: alias.map_or(known.name, |(_, name)| name), typed, value });
            Ok(())
        };
        if let Some(long) = letters.strip_prefix(b"-") {
            let mut parts = long.splitn(2, |byte| *byte == b'=');
            let known = find(&table, &String::from_utf8_lossy(parts.next().unwrap_or_default()))?;
            add(known, format!("--{}", known.name), parts.next())?;
            continue;
        }
        while let Some(letter) = letters.split_off_first() {
            let typed = format!("-{}", letter.escape_ascii());
            let known = table.iter().find(|known| known.letter == Some(*letter));
            let known = *known.ok_or_else(|| format!("gpuvine knows no option {typed}"))?;
            let is_attached = known.takes_value && !letters.is_empty();
            add(known, typed, is_attached.then(|| std::mem::take(&mut letters)))?;
        }
    }
    Ok((given, words))
}

/// The same for commands whose options may also follow other words.
///
/// # Errors
/// See [`scan`].
pub(crate) fn scan_all(
    table: &'static str,
    mut words: &[OsString],
) -> Result<(Vec<Given>, Vec<String>), String> {
    let (mut given, mut others) = (Vec::new(), Vec::new());
    while !words.is_empty() {
        let (options, rest) = scan(&[table], words)?;
        given.extend(options);
        words = rest;
        others.extend(words.split_off_first().map(|word| word.to_string_lossy().into_owned()));
    }
    Ok((given, others))
}

/// The options of a table for people, three in a line.
pub(crate) fn help(table: &[&'static str]) -> Vec<String> {
    let mut all = all_known(table);
    all.order_by_key(|known| known.name);
    let text = |it: &Known| {
        let letter =
            it.letter.map(|letter| format!("-{},", char::from(letter))).unwrap_or_default();
        format!(
            "{letter:>5} --{:22}",
            format!("{}{}", it.name, if it.needs_value { "=" } else { "" })
        )
    };
    let line = |three: &[Known]| three.iter().map(text).collect::<String>().trim_end().to_owned();
    all.chunks(3).map(line).collect()
}

fn all_known(tables: &[&'static str]) -> Vec<Known> {
    tables.iter().flat_map(|it| it.split_whitespace()).map(known).collect()
}

fn known(entry: &'static str) -> Known {
    let names = entry.trim_end_matches(['=', '?']);
    let (name, letter) = names.split_once(':').unwrap_or((names, ""));
    let (takes_value, needs_value) = (names != entry, entry.ends_with('='));
    Known { name, letter: letter.bytes().next(), takes_value, needs_value }
}

/// The beginning of a name is enough if no other option begins like that.
fn find(table: &[Known], name: &str) -> Result<Known, String> {
    if let Some(known) = table.iter().find(|known| known.name == name) {
        return Ok(*known);
    }
    let fitting = table.iter().filter(|known| !name.is_empty() && known.name.starts_with(name));
    // Options that only gpuvine has must not make an abbreviation ambiguous that Slurm accepts.
    let fitting = fitting.filter(|known| !["grace", "preemptible"].contains(&known.name));
    match fitting.collect::<Vec<_>>()[..] {
        [] => Err(format!("gpuvine knows no option --{name}")),
        [known] => Ok(*known),
        ref several => {
            let names: Vec<&str> = several.iter().map(|known| known.name).collect();
            Err(format!("--{name} could be --{}", names.join(", --")))
        }
    }
}
