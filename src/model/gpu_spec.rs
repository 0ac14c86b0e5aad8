//! How many GPUs a job needs, and of which kind, as users write it: `2`, `a100:2`, `a100:80G:2..8`.

use std::fmt;
use std::str::FromStr;

use crate::model::memory_size;

/// A number of GPUs of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuSpec {
    /// Part of the model name.
    pub model: Option<String>,
    /// Minimum memory of each, in bytes.
    pub memory_bytes: Option<u64>,
    /// How many, at least.
    pub count: u32,
    /// How many at most, if more are of use.
    pub most: Option<u32>,
}

/// What is wrong with such a text, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct GpuSpecError(String);

const EXAMPLES: &str = "examples: 2, a100:2, a100:80G:2, 2..8";

/// The parts are told apart by their form, so each can be left out. As in Slurm, `gpu:` may come
/// first.
impl FromStr for GpuSpec {
    type Err = GpuSpecError;

    fn from_str(text: &str) -> Result<Self, GpuSpecError> {
        let wrong = |why: &str| Err(GpuSpecError(why.into()));
        if text.contains(',') && text.split(',').all(|index| index.parse::<u32>().is_ok()) {
            let count = text.split(',').count();
            return wrong(&format!("gpuvine chooses the GPUs, so name only their number: {count}"));
        } else if text.contains(',') {
            return wrong(&format!("a job gets GPUs of one kind; {EXAMPLES}"));
        }
        let mut spec = Self { count: 1, ..Self::default() };
        match text {
            "all" => return wrong("for all GPUs of a node, use --exclusive"),
            // Slurm
            "none" => return Ok(Self { count: 0, ..spec }),
            _ => {}
        }
        let mut at = 0;
        for part in text.split(':') {
            let (is_first, is_last) = (at == 0, at + part.len() == text.len());
            let wrong = |why: &str| match is_first && is_last {
                true => wrong(why),
                false => wrong(&format!("character {}: {why}", text[..at].chars().count() + 1)),
            };
            let size = memory_size::parse(part).ok();
            let (least, most) = part.split_once("..").unwrap_or((part, part));
            let is_number =
                |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            if is_last && is_number(least) && is_number(most) {
                let number = |text: &str| {
                    text.parse().map_err(|_| GpuSpecError(format!("{text} is too large")))
                };
                let (least, most): (u32, u32) = (number(least)?, number(most)?);
                if least > most {
                    let told = format!("the range must go from low to high: {most}..{least}");
                    return wrong(&told);
                }
                if least == 0 && most > 0 {
                    return wrong(&format!("a range starts with at least one GPU: 1..{most}"));
                }
                (spec.count, spec.most) = (least, Some(most).filter(|most| *most > least));
            } else if size.is_some() && spec.memory_bytes.is_none() {
                spec.memory_bytes = size;
            } else if part.is_empty() {
                let told = format!("a number, a model or a size is missing; {EXAMPLES}");
                return wrong(&told);
            } else if is_first && ["mps", "shard"].contains(&part) {
                // Of Slurm
                return wrong("to share GPUs, use --share with --gpu-mem");
            } else if spec.model.is_none() && spec.memory_bytes.is_none() && is_model(part) {
                spec.model = (!is_first || part != "gpu").then(|| part.to_owned());
            } else {
                let range =
                    part.split_once('-').filter(|(from, to)| is_number(from) && is_number(to));
                let instead = match range {
                    Some((from, to)) => format!("for a range, write {from}..{to}"),
                    None if part.starts_with("0.") => {
                        "for a part of a GPU, use --share with --gpu-mem".into()
                    }
                    None => EXAMPLES.into(),
                };
                return wrong(&format!("`{part}` is not a number of GPUs; {instead}"));
            }
            at += part.len() + 1;
        }
        Ok(spec)
    }
}

/// Whether it can be a part of a model name. `0.5` cannot, and neither can `2..8`.
fn is_model(text: &str) -> bool {
    // Modal has the names `H100!` and `B200+`.
    let name = text.strip_suffix(['!', '+']).filter(|name| name.starts_with(char::is_alphabetic));
    let text = name.unwrap_or(text);
    let is_part = |c: char| c.is_alphanumeric() || " -_.".contains(c);
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    text.chars().all(is_part)
        && !text.contains("..")
        && (is_number || text.contains(char::is_alphabetic))
}

impl fmt::Display for GpuSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(model) = &self.model {
            write!(f, "{model}:")?;
        }
        if let Some(bytes) = self.memory_bytes {
            write!(f, "{}:", memory_size::text(bytes))?;
        }
        write!(f, "{}", self.count)?;
        self.most.map_or(Ok(()), |most| write!(f, "..{most}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn told(text: &str) -> String {
        text.parse::<GpuSpec>().map_or_else(|error| error.to_string(), |spec| spec.to_string())
    }

    #[test]
    fn the_forms_of_other_systems_are_understood() {
        for (text, canonical) in [
            ("0", "0"),
            ("a100", "a100:1"),
            ("a100:2", "a100:2"),
            ("H100:8", "H100:8"),
            // A number can be a model, too.
            ("4090:2", "4090:2"),
            // Modal
            ("A100-80GB:2", "A100-80GB:2"),
            ("H100!:8", "H100!:8"),
            ("B200+", "B200+:1"),
            // dstack
            ("A100:80GB:2", "A100:80G:2"),
            ("24GB", "24G:1"),
            ("24GiB:4", "24G:4"),
            ("A100:80GB:2..8", "A100:80G:2..8"),
            ("2..2", "2"),
            // Slurm
            ("gpu", "1"),
            ("none", "0"),
            ("gpu:2", "2"),
            ("gpu:a100:2", "a100:2"),
            ("gpu:a100_3g.20gb:1", "a100_3g.20gb:1"),
        ] {
            assert_eq!(told(text), canonical, "{text}");
        }
    }

    #[test]
    fn an_error_says_what_to_write() {
        for (text, why) in [
            ("all", "for all GPUs of a node, use --exclusive"),
            ("4-8", "`4-8` is not a number of GPUs; for a range, write 4..8"),
            ("a100:8..2", "character 6: the range must go from low to high: 2..8"),
            ("0..2", "a range starts with at least one GPU: 1..2"),
            ("0,1", "gpuvine chooses the GPUs, so name only their number: 2"),
            (
                "0.5",
                "`0.5` is not a number of GPUs; for a part of a GPU, use --share with --gpu-mem",
            ),
            ("99999999999", "99999999999 is too large"),
            ("mps:2", "character 1: to share GPUs, use --share with --gpu-mem"),
        ] {
            assert_eq!(told(text), why, "{text}");
        }
        for (text, why) in [
            ("", "a number, a model or a size is missing"),
            ("a100:", "character 6: a number, a model or a size is missing"),
            ("a100:1.5", "character 6: `1.5` is not a number of GPUs"),
            ("2..8:a100", "character 1: `2..8` is not a number of GPUs"),
            ("2..", "`2..` is not a number of GPUs"),
            ("40GB..80GB", "`40GB..80GB` is not a number of GPUs"),
            ("-1", "`-1` is not a number of GPUs"),
            ("a100:v100:2", "character 6: `v100` is not a number of GPUs"),
            ("a100:1,v100:1", "a job gets GPUs of one kind"),
        ] {
            assert_eq!(told(text), format!("{why}; {EXAMPLES}"), "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_is_printed_means_the_same(
            text in "(gpu:)?([a-z0-9]{1,5}:)?([0-9]G:)?[0-9]{0,3}([.][.][0-9]{1,3})?"
        ) {
            if let Ok(spec) = text.parse::<GpuSpec>() {
                prop_assert_eq!(spec.to_string().parse(), Ok(spec));
            }
        }
    }
}
