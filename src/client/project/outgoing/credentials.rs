//! Recognizes files and variables that probably have a key, a token or a password.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::LazyLock;

use aho_corasick::{AhoCorasick, AhoCorasickKind};

use crate::fs::kinds::{extension, is_among, is_binary_data, words};

/// A file is searched in parts of this size, each with the rest of its last line.
const PART: u64 = 256 * 1024;

/// A file counts as text if so many bytes at its start do.
const TEXT_START: usize = 8 * 1024;

/// A larger file is searched only if it is text, and is a data set if it has one of these formats.
const SMALL_MAX: u64 = 64 * 1024;
const OF_DATA_SETS: &str = "csv json jsonl ndjson tsv txt xml";

/// In these languages, a value without quotes is the name of a variable.
const OF_PROGRAMS: &str = "c cc cpp cu go h java jl js lua py r rs ts";

const FOLDERS: &str = "certs credentials creds keys private secret secrets";
const ENDINGS: &str = "asc env gpg jks kdbx key keystore ovpn p12 pem pfx ppk tfstate tfvars";
const WORDS: &str = "accesskeys apikey auth cookies credential credentials creds dsa ecdsa env \
    htpasswd kaggle key keys kubeconfig netrc passwd password passwords pgpass rsa secret secrets \
    token";

/// The last words in the name of a setting that has a secret.
const SETTINGS: &str = "accesskey apikey authtoken passphrase passwd password secret secretkey";

/// The last words that mean a secret after one of the [`OWNERS`]. An `eos_token` is none.
const OWNED: &str = "key pass pwd token";
const OWNERS: &str = "access account admin anthropic api app auth aws azure bearer bot client \
    comet consumer db discord encryption github gitlab hf hub huggingface kaggle license mail \
    master mysql neptune oauth openai private redis refresh secret service session signing slack \
    smtp subscription telegram wandb";

/// How the tokens of well-known services begin.
const TOKEN_STARTS: &str = "AIza AKIA dop_v1_ eyJhbGci ghp_ gho_ ghs_ github_pat_ glpat- gsk_ hf_ \
    npm_ pypi-AgE r8_ sk- sk_live_ wandb_v1_ xapp- xoxb- xoxp-";

/// Texts that only keys and secret addresses have.
const SURE_SIGNS: [&str; 6] = [
    "AGE-SECRET-KEY-1",
    "PRIVATE KEY BLOCK-----",
    "PRIVATE KEY-----",
    "PuTTY-User-Key-File-",
    "discord.com/api/webhooks/",
    "hooks.slack.com/services/T",
];

/// Parts of the names of secret settings. Parts, words and ends of words in secret variables.
const IN_SETTINGS: [&str; 5] = ["key", "pass", "pwd", "secret", "token"];
const IN_VARIABLES: &str = "apikey bearer credential passc passp passw secret token webhook";
const WORDS_OF_VARIABLES: &str = "auth cookie creds dsn jwt pat private pw salt";
const ENDS_IN_VARIABLES: [&str; 4] = ["key", "keys", "pass", "pwd"];

/// A word of this length is probably random.
const RANDOM_MIN: usize = 16;

/// No name, and no start of a value, is longer.
const WORD_MAX: usize = 200;

/// Finds the places that are worth a closer look.
static SIGNS: LazyLock<Option<AhoCorasick>> = LazyLock::new(|| {
    let signs = TOKEN_STARTS.split(' ').chain(SURE_SIGNS).chain(IN_SETTINGS);
    let mut builder = AhoCorasick::builder();
    builder.ascii_case_insensitive(true).kind(Some(AhoCorasickKind::DFA));
    builder.build(signs.chain(["://", "bearer "])).ok()
});

pub(super) fn has_name_of_one(name: &[u8], is_folder: bool) -> bool {
    if is_folder {
        return is_among(name, FOLDERS);
    }
    let is_archive = is_among(extension(name), "7z gz rar tar tgz zip");
    is_among(extension(name), ENDINGS)
        || name.starts_with(b"id_ed25519")
        || (is_archive || !is_binary_data(name)) && words(name).any(|word| is_among(word, WORDS))
}

/// Judges an environment variable by its name and by its value.
pub(in crate::client) fn is_secret_variable(name: &str, value: &str) -> bool {
    let plain = name.to_lowercase().replace("tokeniz", "").replace("tokens", "");
    let is_telling = |word: &[u8]| {
        is_among(word, WORDS_OF_VARIABLES)
            || ENDS_IN_VARIABLES.iter().any(|end| word.ends_with(end.as_bytes()))
    };
    let has_its_name = IN_VARIABLES.split(' ').any(|part| plain.contains(part))
        || words(plain.as_bytes()).any(is_telling);
    let is_switch = value.is_empty() || is_among(value.as_bytes(), "0 1 false no off on true yes");
    let mut parts = value.as_bytes().split(|byte| !byte.is_ascii_alphanumeric());
    has_its_name && !is_switch
        || Search::default().finds_in(value.as_bytes())
        || parts.any(|part| part.len() > RANDOM_MIN + 4 && has_digit_and_letter(part))
}

/// How surely a file has credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Sign {
    /// A sample of a data set may look the same, with its `key` or its checksum.
    Weak,
    Strong,
}

/// Blocks.
pub(super) fn sign_in(path: &Path, only_in_text: bool) -> Option<Sign> {
    let size = path.metadata().ok().filter(std::fs::Metadata::is_file)?.len();
    // A small file comes from the disk in one piece, and is then in the page cache for its upload.
    let mut file = BufReader::with_capacity(size.min(PART) as usize, File::open(path).ok()?);
    let format = extension(path.as_os_str().as_bytes());
    if (only_in_text || size > SMALL_MAX) && !file.fill_buf().is_ok_and(is_text) {
        return None;
    }

    let mut search = Search {
        is_data_set: size > SMALL_MAX && is_among(format, OF_DATA_SETS),
        needs_quotes: is_among(format, OF_PROGRAMS),
        plain_keys: 0,
    };
    let mut part = Vec::new();
    while file.by_ref().take(PART).read_to_end(&mut part).is_ok_and(|len| len > 0) {
        let _ = file.by_ref().take(PART).read_until(b'\n', &mut part);
        // PowerShell writes UTF-16.
        if part.contains(&0) {
            part.retain(|byte| !matches!(byte, 0 | 0xfe | 0xff));
        }
        if search.finds_in(&part) {
            return Some(Sign::Strong);
        }
        if size <= SMALL_MAX && is_bare_key(part.trim_ascii()) {
            return Some(Sign::Weak);
        }
        part.clear();
    }
    // Each record of a data set may have a `token`.
    (1..=2).contains(&search.plain_keys).then_some(Sign::Weak)
}

fn is_text(start: &[u8]) -> bool {
    start.starts_with(b"\xff\xfe") || !start[..start.len().min(TEXT_START)].contains(&0)
}

/// A key of Weights & Biases has 40 hexadecimal digits.
fn is_bare_key(text: &[u8]) -> bool {
    text.len() == 40 && text.iter().all(u8::is_ascii_hexdigit)
}

/// The search through one file.
#[derive(Default)]
struct Search {
    /// A collection of texts has sentences such as `password: unknown`.
    is_data_set: bool,
    needs_quotes: bool,
    /// How many settings with the plain name `key` or `token` have a long value.
    plain_keys: usize,
}

impl Search {
    fn finds_in(&mut self, text: &[u8]) -> bool {
        let signs = SIGNS.iter().flat_map(|signs| signs.find_overlapping_iter(text));
        for found in signs {
            let (before, rest) = text.split_at(found.start());
            let before = &before[before.len().saturating_sub(WORD_MAX)..];
            let rest = &rest[..rest.len().min(WORD_MAX)];
            let (sign, after) = rest.split_at(found.len());
            let is_secret = match sign {
                b"://" => password_in_address(after).is_some_and(|value| self.is_value(value, 1)),
                b"Bearer " => is_random(word_at(after)),
                _ if IN_SETTINGS.iter().any(|part| sign.eq_ignore_ascii_case(part.as_bytes())) => {
                    self.has_setting(before, rest)
                }
                _ => {
                    SURE_SIGNS.iter().any(|sure| sign == sure.as_bytes())
                        || self.is_token(before, rest)
                }
            };
            if is_secret {
                return true;
            }
        }
        false
    }

    /// A setting such as `hf_trust_remote_code` has only short words.
    fn is_token(&self, before: &[u8], rest: &[u8]) -> bool {
        let word = word_at(rest);
        let mut ends =
            TOKEN_STARTS.split(' ').filter_map(|start| word.strip_prefix(start.as_bytes()));
        let is_secret_part = |part: &[u8]| {
            part.len() >= RANDOM_MIN
                && !(self.is_data_set && part.iter().all(u8::is_ascii_lowercase))
        };
        // JSON writes the end of the line before a word as `\n`.
        (word_before(before).is_empty() || before.ends_with(b"\\n"))
            && ends.any(|end| end.split(|byte| b"_-".contains(byte)).any(is_secret_part))
    }

    /// Judges the setting whose name begins with the end of `before`, and goes on with `rest`.
    fn has_setting(&mut self, before: &[u8], rest: &[u8]) -> bool {
        let is_padding = |byte: &u8| b" \t\"'\\]".contains(byte);
        let (end, after) = rest.split_at(word_at(rest).len());
        let after = &after[after.iter().take_while(|byte| is_padding(byte)).count()..];
        let [b':' | b'=', after @ ..] = after else { return false };
        let (padding, after) =
            after.split_at(after.iter().take_while(|byte| is_padding(byte)).count());
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b"\"',;\\".contains(byte);
        let value = after.split(is_end).next().unwrap_or_default();
        if self.needs_quotes && !padding.iter().any(|byte| b"\"'".contains(byte)) {
            return false;
        }

        let name = [word_before(before), end].concat();
        let names: Vec<&[u8]> = words(&name).flat_map(split_camel_case).collect();
        match names[..] {
            [.., last] if is_among(last, SETTINGS) => self.is_value(value, 4),
            [.., owner, last] if is_among(last, OWNED) && is_among(owner, OWNERS) => {
                self.is_value(value, 4)
            }
            [only] if is_among(only, "key token") && word_at(value).len() >= RANDOM_MIN => {
                self.plain_keys += 1;
                false
            }
            _ => false,
        }
    }

    /// Whether the value of a secret setting is more than a placeholder.
    fn is_value(&self, value: &[u8], len_min: usize) -> bool {
        value.len() >= len_min
            && !b"$%*([{<=".contains(&value[0])
            && !value.contains(&b'(')
            && !is_among(value, "false none null true")
            && (!self.is_data_set || value.len() >= RANDOM_MIN / 2 && has_digit_and_letter(value))
    }
}

fn is_part_of_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-".contains(byte)
}

fn word_at(text: &[u8]) -> &[u8] {
    text.split(|byte| !is_part_of_word(byte)).next().unwrap_or_default()
}

fn word_before(text: &[u8]) -> &[u8] {
    text.rsplit(|byte| !is_part_of_word(byte)).next().unwrap_or_default()
}

fn split_camel_case(word: &[u8]) -> impl Iterator<Item = &[u8]> {
    word.chunk_by(|one, next| !(one.is_ascii_lowercase() && next.is_ascii_uppercase()))
}

fn is_random(word: &[u8]) -> bool {
    word.len() >= RANDOM_MIN && has_digit_and_letter(word)
}

fn has_digit_and_letter(word: &[u8]) -> bool {
    word.iter().any(u8::is_ascii_digit) && word.iter().any(u8::is_ascii_alphabetic)
}

/// The password, if the part of a URL after `://` begins with `USER:PASSWORD@`.
fn password_in_address(rest: &[u8]) -> Option<&[u8]> {
    let host = rest.split(|byte| b"/ \n\"'".contains(byte)).next()?;
    let login = &host[..host.iter().rposition(|byte| *byte == b'@')?];
    login.splitn(2, |byte| *byte == b':').nth(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_key(name: &str, text: &str) -> bool {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(name), text).unwrap();
        sign_in(&folder.path().join(name), false).is_some()
    }

    fn are_in_text(text: &str) -> bool {
        has_key("settings", text)
    }

    #[test]
    fn a_key_is_found_anywhere_in_a_large_file_but_not_in_the_sentences_of_a_data_set() {
        let lines = "step 1: the password: unknown, see http://user:pass@host\n".repeat(20_000);
        assert!(!has_key("corpus.txt", &lines));
        assert!(has_key("corpus.txt", &format!("{lines}hf_aBcDeFgHiJkLmNoPqRsTuVwXyZ\n{lines}")));

        let cells = "\"print(loss)\\n\",\n".repeat(50_000);
        assert!(!has_key("a.ipynb", &cells));
        assert!(has_key("a.ipynb", &format!("{cells}\"api_key = \\\"dummy\\\"\"")));
        assert!(!has_key("a.py", "connect(password=args.password, api_key=key)"));
        assert!(has_key("a.py", "os.environ['WANDB_API_KEY'] = 'dummy'"));
    }

    #[test]
    fn variables_are_judged_by_name_and_value() {
        for (name, value, expected) in [
            ("WANDB_API_KEY", "x", true),
            ("PGPASSWORD", "1234", true),
            ("SSHPASS", "hunter2", true),
            ("ACCESSKEY", "abc", true),
            ("PASSPHRASE", "two words", true),
            ("DATABASE_URL", "postgres://ada:x@db/lab", true),
            ("NEPTUNE", "q8Zr2LmX0pTa7YwVb3KdN5sE", true),
            ("MAX_TOKENS", "512", false),
            ("TOKENIZER", "gpt2", false),
            ("USE_AUTH", "false", false),
            ("MODEL", "meta-llama/Llama-3.1-8B-Instruct", false),
        ] {
            assert_eq!(is_secret_variable(name, value), expected, "{name}");
        }
    }

    #[test]
    fn keys_are_told_from_the_settings_of_a_training() {
        for name in ["kaggle.json", "id_rsa", "wandb_key.txt", "prod.env", "token.pickle", "a.PEM"]
        {
            assert!(has_name_of_one(name.as_bytes(), false), "{name}");
        }
        for name in ["tokenizer.json", "tokens.txt", "keys.npy", "monkey.csv", "train.bin"] {
            assert!(!has_name_of_one(name.as_bytes(), false), "{name}");
        }

        for text in [
            "OPENAI_API_KEY=dummy-key",
            "{\"username\":\"ada\",\"key\":\"0123abcd0123abcd\"}",
            "db:\r\n  password: 'hunter2'\r\n",
            "url: postgres://ada:x@db/lab",
            "hf_aBcDeFgHiJkLmNoPqRsTuVwXyZ",
            "{\"clientSecret\": \"!dummy\"}",
            "{\"secretKey\":\"dummy\"}",
            "{\"accessToken\":\"dummy\"}",
            "-----BEGIN OPENSSH PRIVATE KEY-----",
        ] {
            assert!(are_in_text(text), "{text}");
        }
        for text in [
            "{\"eos_token\": \"endoftext\", \"hub_token\": \"<HUB_TOKEN>\"}",
            "api_key: null\ncsv_img_key: filepath\npassword: ${oc.env:PASSWORD}",
            "{\"token\": \"Paris\"}",
            &"{\"token\": \"0123abcd0123abcd\"}".repeat(3),
            "hf_trust_remote_code_for_all: true",
            "git+ssh://git@host/lab.git",
        ] {
            assert!(!are_in_text(text), "{text}");
        }
    }
}
