//! Keys in the formats of OpenSSH.

use data_encoding::BASE64;
use ed25519_dalek::SigningKey;

const KIND: &[u8] = b"ssh-ed25519";

/// The Ed25519 key of this seed, as in a private key file. Not encrypted.
///
/// The format is described in `PROTOCOL.key` of OpenSSH.
pub(crate) fn private(seed: &[u8; 32]) -> String {
    let key = SigningKey::from_bytes(seed);
    // Two equal numbers show that the decryption was right.
    let mut secret = vec![0; 8];
    put(&mut secret, &[KIND, key.verifying_key().as_bytes(), &key.to_keypair_bytes(), b""]);
    // Padded to the block size.
    secret.extend((1..).take((8 - secret.len() % 8) % 8));
    let mut file = Vec::from(b"openssh-key-v1\0");
    put(&mut file, &[b"none", b"none", b""]);
    file.extend(1_u32.to_be_bytes());
    put(&mut file, &[&public_bytes(&key), &secret]);
    let text = BASE64.encode(&file);
    let lines = text.as_bytes().chunks(70).map(String::from_utf8_lossy);
    let lines: String = lines.flat_map(|line| [line, "\n".into()]).collect();
    format!("-----BEGIN OPENSSH PRIVATE KEY-----\n{lines}-----END OPENSSH PRIVATE KEY-----\n")
}

/// The public key of this seed, as a line of `authorized_keys`.
pub(crate) fn public(seed: &[u8; 32]) -> String {
    format!("ssh-ed25519 {}", BASE64.encode(&public_bytes(&SigningKey::from_bytes(seed))))
}

fn public_bytes(key: &SigningKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    put(&mut bytes, &[KIND, key.verifying_key().as_bytes()]);
    bytes
}

/// Appends strings, each with its length in front.
fn put(bytes: &mut Vec<u8>, strings: &[&[u8]]) {
    for string in strings {
        // All of them are short.
        bytes.extend((string.len() as u32).to_be_bytes());
        bytes.extend_from_slice(string);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::process::Command;

    #[test]
    fn openssh_reads_our_keys() {
        if test_support::lacks("ssh-keygen") {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        std::fs::write(&path, super::private(&[7; 32])).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let read = Command::new("ssh-keygen").arg("-y").arg("-f").arg(&path).output().unwrap();
        let public = String::from_utf8(read.stdout).unwrap();
        assert_eq!(public.trim(), super::public(&[7; 32]), "{:?}", read.stderr);
    }
}
