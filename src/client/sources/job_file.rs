//! Turns a job file into options. A value that an option cannot take is refused, not guessed.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::client::{Error, explain_numbers};
use crate::config;
use crate::model::saved_text::plain;
use crate::model::text::{printable, shorten};

type Value<'a> = Spanned<DeValue<'a>>;

/// Most bytes of a file with options.
const BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The keys whose values are paths.
const PATHS: [&str; 7] = ["chdir", "data", "error", "out", "out-shared", "output", "project"];

/// Reads the options `A`, whose long names are the keys. `has_command`: another source names the
/// command, so the file need not.
pub(crate) fn read<A: clap::Args>(path: &Path, has_command: bool) -> Result<A, Error> {
    let mut options = A::augment_args(Command::new("run")).args_override_self(true);
    if has_command {
        let optional = |it: Arg| it.required_unless_present(Resettable::Reset);
        options = options.mut_arg("command", optional);
    }
    let line = words(path, &options)?;
    let wrong = |error| explain(&path.display().to_string(), &error);
    let matches = options.try_get_matches_from(line).map_err(wrong)?;
    if matches.try_contains_id("file").unwrap_or(false) {
        let told = format!("{}: a job file cannot name another one", path.display());
        return Err(Error::usage(told));
    }
    A::from_arg_matches(&matches).map_err(wrong)
}

/// Reads one key of a file with this text. `place` names its line.
pub(super) fn read_key<A: clap::Args>(
    place: &str,
    (key, value): (&str, &Value<'_>),
    text: &str,
) -> Result<A, Error> {
    let optional = |it: Arg| it.required_unless_present(Resettable::Reset);
    let options = A::augment_args(Command::new("run")).mut_arg("command", optional);
    let words = match find(&options, key) {
        Some(known) => option(key, known, value, text),
        None => Ok(vec![format!("--{key}")]),
    };
    let words =
        words.map_err(|expected| Error::usage(format!("{place}: {key} takes {expected}")))?;
    let matches = options.disable_help_flag(true).no_binary_name(true).try_get_matches_from(words);
    matches.and_then(|it| A::from_arg_matches(&it)).map_err(|error| explain(place, &error))
}

fn find<'a>(known: &'a Command, key: &str) -> Option<&'a Arg> {
    known.get_arguments().find(|option| {
        let aliases = option.get_all_aliases().unwrap_or_default();
        option.get_long() == Some(key) || aliases.contains(&key)
    })
}

/// The text of a file, as an editor may have saved it.
pub(super) fn text_of(path: &Path) -> Result<String, Error> {
    let name = path.display();
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| Error::usage(format!("cannot read {name}: {error}")))?;
    if bytes.len() as u64 > BYTES_MAX {
        let message = format!("{name} has more than 4 MiB: use a shorter file of options in TOML");
        return Err(Error::usage(message));
    }

    String::from_utf8(plain(&bytes))
        .map_err(|_| Error::usage(format!("{name} is not in UTF-8: save it in that encoding")))
}

/// A path in which `~` is the home, as after a shell.
fn with_home(key: &str, value: &str) -> String {
    let rest = Path::new(value).strip_prefix("~").ok().filter(|_| PATHS.contains(&key));
    let path = std::env::home_dir().zip(rest).map(|(home, rest)| home.join(rest));
    path.map_or_else(|| value.to_owned(), |path| path.to_string_lossy().into_owned())
}

fn explain(file: &str, error: &clap::Error) -> Error {
    let named = |kind| match error.get(kind) {
        Some(ContextValue::String(name)) => Some(name.trim_start_matches('-')),
        _ => None,
    };

    match (error.kind(), named(ContextKind::InvalidArg), named(ContextKind::SuggestedArg)) {
        (ErrorKind::UnknownArgument, Some(key), Some(known)) => {
            Error::usage(format!("{file}: unknown key `{key}`; did you mean `{known}`?"))
        }
        (ErrorKind::UnknownArgument, Some(key), None) => {
            let told = Error::usage(format!("{file}: unknown key `{key}`"));
            told.hint("the keys are the long options of `gpuvine run --help`")
        }
        _ => {
            // The usage comes after an empty line.
            let text = explain_numbers(&error.render().to_string());
            let text = text.split("\n\n").next().unwrap_or_default();
            let words: Vec<&str> = text.split_whitespace().skip(1).collect();
            Error::usage(format!("{file}: {}", words.join(" ")))
        }
    }
}

/// The keys of a file as a command line.
fn words(path: &Path, known: &Command) -> Result<Vec<OsString>, Error> {
    let (name, text) = (path.display(), text_of(path)?);
    let keys = DeTable::parse(&text)
        .map_err(|error| Error::usage(config::explain(path, &text, &error).to_string()))?;
    let (mut options, mut program) = (vec![OsString::from("run")], Vec::new());
    for (key, value) in keys.get_ref() {
        let key: &str = key.get_ref();

        let (words, to) = match find(known, key) {
            Some(known) => (option(key, known, value, &text), &mut options),
            None if key == "command" => (command(value, &text), &mut program),
            // The parser of the options names a similar key.
            None => (Ok(vec![format!("--{key}")]), &mut options),
        };
        let words = words.map_err(|expected| {
            let line = text[..value.span().start].matches('\n').count() + 1;
            let found = shorten(printable(&text[value.span()].replace('\n', " ")), 40);
            Error::usage(format!("{name} line {line}: {key} takes {expected}, not {found}"))
        })?;
        to.extend(words.into_iter().map(OsString::from));
    }
    Ok([options, vec!["--".into()], program].concat())
}

/// The words of the command, or what the value should be. `text` is the whole file.
fn command(value: &Value<'_>, text: &str) -> Result<Vec<String>, &'static str> {
    let words = match value.get_ref() {
        DeValue::Array(words) => words.iter().map(|value| word(value, text)).collect(),
        DeValue::String(_) | DeValue::Boolean(_) => {
            word(value, text).map(|script| vec!["sh".into(), "-c".into(), script])
        }
        _ => None,
    };
    words.ok_or("a text or a list of words")
}

/// A key as options, or what its value should be. Lists and tables repeat the option.
fn option(
    key: &str,
    known: &Arg,
    value: &Value<'_>,
    text: &str,
) -> Result<Vec<String>, &'static str> {
    if !known.get_action().takes_values() {
        let is_set = value.get_ref().as_bool().ok_or("true or false")?;
        return Ok(is_set.then(|| format!("--{key}")).into_iter().collect());
    }
    let repeats = matches!(known.get_action(), ArgAction::Append);
    let expected = match key {
        "gpus" | "gres" | "gpus-per-node" => "a number of GPUs such as 2 or \"a100:2\"",
        _ if repeats || key == "array" => "a value or a list of values",
        _ => "one value",
    };
    let one = |value: &Value<'_>| word(value, text).filter(|_| !value.get_ref().is_bool());
    let values: Option<Vec<String>> = match value.get_ref() {
        // `array = [1, 3]` is one option: `--array=1,3`.
        DeValue::Array(values) if key == "array" => {
            values.iter().map(one).collect::<Option<Vec<_>>>().map(|all| vec![all.join(",")])
        }
        DeValue::Array(values) if repeats => values.iter().map(one).collect(),
        DeValue::Table(variables) if key == "env" => {
            let variables = variables.iter().map(|(name, value)| {
                // Programs read lists from variables as JSON.
                let list = value.get_ref().is_array().then(|| text[value.span()].to_owned());
                Some(format!("{}={}", name.get_ref(), list.or_else(|| word(value, text))?))
            });
            variables.collect()
        }
        _ => one(value).map(|value| vec![value]),
    };
    Ok(values
        .ok_or(expected)?
        .iter()
        .map(|value| format!("--{key}={}", with_home(key, value)))
        .collect())
}

/// A single value as a word. A decimal number keeps its spelling: the version `3.10` is not `3.1`.
fn word(value: &Value<'_>, text: &str) -> Option<String> {
    match value.get_ref() {
        DeValue::Array(_) | DeValue::Table(_) => None,
        DeValue::Boolean(_) | DeValue::Datetime(_) => Some(text[value.span()].to_owned()),
        DeValue::Float(_) => Some(text[value.span()].replace('_', "")),
        DeValue::Integer(number) => {
            Some(i128::from_str_radix(number.as_str(), number.radix()).ok()?.to_string())
        }
        DeValue::String(word) => Some(word.to_string()),
    }
}
