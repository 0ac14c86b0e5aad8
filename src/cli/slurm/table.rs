//! The tables of `sacct`, `sacctmgr` and `sshare`.

use super::Options;
use crate::cli::exit::Failure;

/// Most characters of a column.
const WIDTH_MAX: i32 = 4_096;

pub(super) struct Table {
    columns: Vec<(&'static str, i32)>,
    /// What separates the fields for programs, and whether it also follows the last one.
    parsable: Option<(String, bool)>,
}

impl Table {
    /// A table of the `fields` with these names. A field with a negative width is aligned on the
    /// left.
    pub(super) fn new(
        fields: &[(&'static str, i32)],
        names: &[String],
        options: &Options,
    ) -> Result<Self, Failure> {
        let column = |text: &String| {
            let (name, width) = text.split_once('%').unwrap_or((text, ""));
            let lower = name.trim().to_ascii_lowercase();
            let field = fields.iter().find(|it| it.0.to_ascii_lowercase().starts_with(&lower));
            let unknown = || Failure::usage(format!("Invalid field requested: \"{name}\""));
            let (name, usual) = field.ok_or_else(unknown)?;
            let width = width.parse().ok().filter(|width| *width != 0).unwrap_or(*usual);
            Ok((*name, width.clamp(-WIDTH_MAX, WIDTH_MAX)))
        };
        let delimiter = options.get("delimiter").unwrap_or_else(|| "|".into());
        let is_parsable = options.has("parsable") || options.has("parsable2");
        Ok(Self {
            columns: names.iter().map(column).collect::<Result<_, Failure>>()?,
            parsable: is_parsable.then(|| (delimiter, !options.has("parsable2"))),
        })
    }

    pub(super) fn header(&self) -> Vec<String> {
        let width = |width: i32| width.unsigned_abs() as usize;
        let names = self.columns.iter().map(|&(name, most)| match self.parsable {
            Some(_) => name.to_owned(),
            None => name.chars().take(width(most)).collect(),
        });
        let rule = self.columns.iter().map(|(_, most)| "-".repeat(width(*most)));
        let rule = self.parsable.is_none().then(|| self.join(rule));
        [self.join(names)].into_iter().chain(rule).collect()
    }

    /// One line. `value` gets the name of a field in lower case.
    pub(super) fn line(&self, value: impl Fn(&str) -> String) -> String {
        self.join(self.columns.iter().map(|(name, _)| value(&name.to_ascii_lowercase())))
    }

    fn join(&self, values: impl Iterator<Item = String>) -> String {
        if let Some((delimiter, is_at_end)) = &self.parsable {
            let line = values.collect::<Vec<_>>().join(delimiter);
            return if *is_at_end { line + delimiter } else { line };
        }
        let cell = |(mut value, (_, signed)): (String, &(&str, i32))| {
            let width = signed.unsigned_abs() as usize;
            if value.chars().count() > width {
                value = value.chars().take(width - 1).chain(['+']).collect();
            }
            if *signed < 0 { format!("{value:<width$} ") } else { format!("{value:>width$} ") }
        };
        values.zip(&self.columns).map(cell).collect()
    }
}
