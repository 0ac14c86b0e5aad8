//! Reads a new program, and refuses what is none before any node gets it.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use bytes::Bytes;

use crate::api::maintenance::PROGRAM_MAX;
use crate::cli::exit::Failure;
use crate::content::hash;
use crate::model::files::FileHash;

/// How the packages begin, and the commands that take the program out of them.
const PACKAGES: [(&[u8], &str); 3] = [
    (b"\x1f\x8b", "tar xzf FILE && gpuvine upgrade gpuvine-*/gpuvine"),
    (b"!<arch>", "dpkg-deb -x FILE new && gpuvine upgrade new/usr/bin/gpuvine"),
    (b"PK", "python3 -m zipfile -e FILE new && gpuvine upgrade new/*/scripts/gpuvine"),
];

/// A program for some of the nodes.
pub(super) struct NewProgram {
    pub(super) bytes: Bytes,
    pub(super) hash: FileHash,
    /// As nodes name it, such as `linux-x86_64`.
    pub(super) platform: &'static str,
}

impl NewProgram {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let name = path.display();
        if path.metadata().is_ok_and(|found| found.len() > PROGRAM_MAX) {
            return Err(Failure::usage(format!("{name} has more than {} MiB", PROGRAM_MAX >> 20)));
        }
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(PROGRAM_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| Failure::usage(format!("cannot read {name}: {error}")))?;
        if let Some((_, command)) = PACKAGES.iter().find(|(start, _)| bytes.starts_with(start)) {
            let hint = format!("run `{}`", command.replace("FILE", &name.to_string()));
            return Err(Failure::usage(format!("{name} is a package, not the program")).hint(hint));
        }
        let platform = platform(&bytes).map_err(|why| Failure::usage(format!("{name} {why}")))?;
        Ok(Self { hash: hash(&bytes), platform, bytes: bytes.into() })
    }
}

/// Reads the header of ELF or Mach-O.
fn platform(bytes: &[u8]) -> Result<&'static str, String> {
    let number = |at: usize, len: usize| {
        let digits = bytes.get(at..at + len).unwrap_or_default().iter().rev();
        digits.fold(0_u64, |number, byte| number << 8 | u64::from(*byte))
    };
    let is_elf = bytes.starts_with(b"\x7fELF\x02\x01");
    // The table of sections is the last part. A file without its end may start, and fail later.
    let size = number(0x28, 8).saturating_add(number(0x3a, 2) * number(0x3c, 2));
    match (number(0, 4), number(4, 4), number(0x12, 2)) {
        _ if bytes.len() as u64 > PROGRAM_MAX => {
            Err(format!("has more than {} MiB", PROGRAM_MAX >> 20))
        }
        _ if is_elf && size > bytes.len() as u64 => {
            Err(format!("has only {} of its {size} bytes: copy it again", bytes.len()))
        }
        (.., 62) if is_elf => Ok("linux-x86_64"),
        (.., 183) if is_elf => Ok("linux-aarch64"),
        (0xfeed_facf, 0x0100_0007, _) => Ok("macos-x86_64"),
        (0xfeed_facf, 0x0100_000c, _) => Ok("macos-aarch64"),
        _ => Err("is not a program for Linux or macOS on x86-64 or aarch64".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_has_the_platform_that_its_node_reports() {
        let own = std::fs::read("/bin/sh").unwrap();
        if cfg!(target_os = "linux") {
            assert_eq!(platform(&own).unwrap(), format!("linux-{}", std::env::consts::ARCH));
            assert!(platform(&own[..own.len() - 1]).unwrap_err().contains("copy it again"));
        }
        assert_eq!(platform(b"\xcf\xfa\xed\xfe\x0c\0\0\x01").unwrap(), "macos-aarch64");
        for other in [&b""[..], b"#!/bin/sh", b"\x7fELF\x02\x01"] {
            assert!(platform(other).unwrap_err().starts_with("is not a program"));
        }
    }
}
