//! The links of the manual lead somewhere, and the limits that it quotes are those of `limits.md`.

use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The Markdown files in a directory, and below it in `docs` and `tests`.
fn pages(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_searched = |name| path.starts_with(Path::new(ROOT).join(name));
        if path.is_dir() && (is_searched("docs") || is_searched("tests")) {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// A page without its code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// The text and the target of each link.
fn links(prose: &str) -> impl Iterator<Item = (&str, &str)> {
    prose.match_indices("](").filter_map(|(at, _)| {
        let (_, text) = prose[..at].rsplit_once('[')?;
        let (target, _) = prose[at + 2..].split_once(')')?;
        Some((text, target))
    })
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let mut title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.retain(|it| it.is_alphanumeric() || it == '-' || it == '_');
    title
}

/// The text between the heading with this anchor and the next heading.
fn section(prose: &str, name: &str) -> Option<String> {
    let mut lines = prose.lines();
    lines.find(|line| line.starts_with('#') && anchor(line) == name)?;
    Some(lines.take_while(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n"))
}

/// Whether a text has a value in whole words: `1,200 MB` does not have `200 MB`.
fn has_value(text: &str, value: &str) -> bool {
    let words = |text: &str| -> Vec<String> {
        let punctuation = ['.', ',', ';', ':', '(', ')', '`'];
        text.split_whitespace().map(|word| word.trim_matches(punctuation).to_owned()).collect()
    };
    let value = words(value);
    words(text).windows(value.len()).any(|window| window == value)
}

/// What is wrong with a link on a page.
fn fault(page: &Path, text: &str, target: &str) -> Option<&'static str> {
    let (file, name) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { page.to_owned() } else { page.parent()?.join(file) };
    if !path.exists() {
        return Some("the file does not exist");
    }
    let is_limit = path.ends_with("limits.md") && text.contains(|it: char| it.is_ascii_digit());
    if name.is_empty() {
        return is_limit.then_some("a limit must link to its section");
    }
    let Some(section) = section(&prose(&fs::read_to_string(path).unwrap()), name) else {
        return Some("the heading does not exist");
    };
    (is_limit && !has_value(&section, text)).then_some("the section does not have this value")
}

#[test]
fn local_links_resolve_and_quoted_limits_are_right() {
    let mut checked = 0;
    let mut faults = Vec::new();
    for page in pages(Path::new(ROOT)) {
        let prose = prose(&fs::read_to_string(&page).unwrap());
        for (text, target) in links(&prose).filter(|(_, target)| !target.contains("://")) {
            checked += 1;
            if let Some(fault) = fault(&page, text, target) {
                faults.push(format!("{}: [{text}]({target}): {fault}", page.display()));
            }
        }
    }
    assert!(checked > 100, "the links are found");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn wrong_links_and_limits_are_seen() {
    let page = Path::new(ROOT).join("docs/start.md");
    assert_eq!(fault(&page, "200 MB", "reference/limits.md#files"), None);
    for (text, target) in [
        ("limits", "limits.md"),
        ("limits", "reference/limits.md#file"),
        ("200 MB", "reference/limits.md"),
        ("200 MB", "reference/limits.md#arrays"),
        ("0 MB", "reference/limits.md#files"),
    ] {
        assert!(fault(&page, text, target).is_some(), "[{text}]({target})");
    }
}
