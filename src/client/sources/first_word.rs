//! Refuses a command whose first word cannot be a program, and says what the user may have meant.

use std::path::Path;

use crate::client::Error;
use crate::client::job::JobOptions;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

/// Official images that people run by their bare names, and that are no programs.
const BARE_IMAGES: [&str; 6] = ["alpine", "centos", "debian", "fedora", "hello-world", "ubuntu"];

pub(super) fn check(options: &JobOptions) -> Result<(), Error> {
    if let Some(node) = options.node.as_ref().filter(|node| node.starts_with(['/', '.'])) {
        let told = format!("{} is no node; -w means --node here, as in Slurm", printable(node));
        return Err(Error::usage(told).hint("to run in a directory of the node, use --chdir DIR"));
    }
    let Some((first, rest)) = options.command.split_first() else { return Ok(()) };
    let path = Path::new(first);
    // The entry point of an image may take any argument.
    if options.image.is_some() || path.exists() {
        return Ok(());
    }

    let word = first.to_string_lossy();
    let refuse = |what: &str| Error::usage(format!("{} {what}", printable(&word)));
    if word.contains(char::is_whitespace) && path.is_relative() && rest.is_empty() {
        let command = ShellCommand::new("gpuvine run sh -c").arg(first);
        return Err(refuse("is one word, and no program has that name")
            .hint(format!("leave out the quotes, or use a shell: {command}")));
    }
    // Word processors and web pages replace two hyphens with a dash.
    if let Some(name) = word.strip_prefix(['–', '—']) {
        return Err(refuse("begins with a dash").hint(printable(&format!("type --{name}"))));
    }
    if word.contains(".py:") {
        return Err(refuse("is no program").hint(
            "run the whole script, or call one function with the Python package: `import gpuvine`",
        ));
    }
    // A path may exist on the node.
    let is_elsewhere = options.chdir.is_some() || options.project.is_some() || options.no_upload;
    if is_elsewhere && word.contains('/') {
        return Ok(());
    }
    if is_volume(&word) {
        return Err(refuse("is no program; -v means --verbose here")
            .hint("a job gets your project; add input with --data PATH, results with --out PATH"));
    }
    if is_image(&word, !rest.is_empty()) {
        let option = ShellCommand::new("--image").arg(first);
        return Err(refuse("does not exist here")
            .hint(format!("if it is a container image, name it with {option}")));
    }

    // No node has a missing script either. A name without a folder may be a program of the node.
    let is_script = path.components().count() > 1 || word.ends_with(".py");
    if is_script && path.is_relative() && !is_elsewhere {
        return Err(
            refuse("does not exist here").hint("for a program of the node, use its whole path")
        );
    }
    Ok(())
}

/// Whether a word looks like the value of Docker's `-v`: `./data:/data`.
fn is_volume(word: &str) -> bool {
    let mut options = std::env::args_os().take_while(|argument| argument != word);
    let was_verbose = options.any(|argument| argument == "-v");
    word.contains(":/") && !word.contains("://") || word.contains(':') && was_verbose
}

/// Whether a word looks like an image: `ubuntu:24.04`, or `pytorch/pytorch` if it `may_lack_tag`.
fn is_image(word: &str, may_lack_tag: bool) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-/:@".contains(letter);
    if word.starts_with(['/', '.']) || !word.chars().all(is_allowed) {
        return false;
    }
    let is_repository = word.split_once('/').is_some_and(|(owner, name)| {
        may_lack_tag && !name.contains('.') && !Path::new(owner).exists()
    });
    word.contains(':') || is_repository || BARE_IMAGES.contains(&word)
}
