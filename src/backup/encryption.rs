//! Encrypts and decrypts backups in the age format. No error message quotes a key, because the key may be
//! secret.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, EncryptError, Encryptor, Identity, Recipient};
use bytes::Bytes;
use md5::{Digest, Md5};

use super::text;
use crate::error::storage::StorageError;

/// Maximum length of an encrypted file's age header. Without this limit, the age library would read a header
/// of any length into memory.
pub const HEADER_MAX_BYTES: usize = 64 * 1024;

/// Maximum number of public keys that one backup can be encrypted to.
const RECIPIENTS_MAX_COUNT: usize = 32;

// The header must have space for all recipients, and a post-quantum recipient takes 1.6 kB.
const _: () = assert!(RECIPIENTS_MAX_COUNT * 2_000 < HEADER_MAX_BYTES);

const MAGIC: &[u8] = b"age-encryption.org/";
const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
const HEADER_END: &[u8] = b"\n--- ";
const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// The public keys that a backup is encrypted to. If there are none, the backup is not encrypted.
pub struct Recipients(Vec<PublicKey>);

/// A parsed age public key, and the text that it was parsed from.
type PublicKey = (Box<dyn Recipient>, String);

impl Recipients {
    pub fn read(keys: &[String], files: &[PathBuf]) -> Result<Self, StorageError> {
        let mut all = Vec::new();
        for key in keys {
            let invalid = |reason: &str| StorageError::Recipient {
                origin: "--recipient".to_owned(),
                reason: reason.to_owned(),
            };
            all.push(recipient(key.trim()).map_err(invalid)?);
        }
        for path in files {
            let invalid = |reason| StorageError::Recipient { origin: name_of(path), reason };
            all.extend(keys_in(path, recipient).map_err(invalid)?);
        }
        Ok(Self(all))
    }

    pub fn any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns a digest of these public keys that does not depend on their order. The digest is stored in
    /// file names, so its computation must stay stable.
    pub fn digest(&self) -> u64 {
        let keys: BTreeSet<_> = self.0.iter().map(|(_, text)| text.to_ascii_lowercase()).collect();
        let digest = Md5::digest(String::from_iter(keys));
        u64::from_be_bytes(*digest.first_chunk().expect("an MD5 has 16 bytes"))
    }
}

#[expect(deprecated, reason = "X25519 is the kind of key that `age-keygen` makes by default")]
fn recipient(key: &str) -> Result<PublicKey, &'static str> {
    if let Ok(recipient) = key.parse::<age::x25519::Recipient>() {
        Ok((Box::new(recipient), key.to_owned()))
    } else if let Ok(recipient) = key.parse::<age::pq::Recipient>() {
        Ok((Box::new(recipient), key.to_owned()))
    } else if key.starts_with(SECRET_PREFIX) {
        Err("it is a secret key")
    } else {
        Err("it is not an age public key; SSH keys and plugins are not supported")
    }
}

fn identity(key: &str) -> Result<Box<dyn Identity>, &'static str> {
    if let Ok(identity) = key.parse::<age::x25519::Identity>() {
        Ok(Box::new(identity))
    } else if let Ok(identity) = key.parse::<age::pq::Identity>() {
        Ok(Box::new(identity))
    } else if key.starts_with("age1") {
        Err("it is a public key")
    } else {
        Err("it is not an age secret key; SSH keys, plugins and encrypted key files are not supported")
    }
}

/// Reads a file of age encryption keys, one per line, and parses each with `parse`. Fails if the file has no
/// key, so that a file that was emptied by mistake does not switch encryption off.
fn keys_in<K>(path: &Path, parse: fn(&str) -> Result<K, &'static str>) -> Result<Vec<K>, String> {
    let text = text::read(path)?;
    let key = |(number, line)| parse(line).map_err(|reason| format!("line {number}: {reason}"));
    let keys: Vec<K> = text::lines(&text).map(key).collect::<Result<_, _>>()?;
    if keys.is_empty() { Err("it contains no key".to_owned()) } else { Ok(keys) }
}

fn name_of(path: &Path) -> String {
    let name = path.display().to_string();
    if name.contains(SECRET_PREFIX) { "a secret key in place of a file name".to_owned() } else { name }
}

/// Encrypts a stream chunk by chunk, or passes it on if there are no recipients.
pub struct Encryption {
    writer: Option<StreamWriter<Ciphertext>>,
    ciphertext: Ciphertext,
}

/// Encrypted bytes that the caller has not taken yet. The buffer is shared, because age's writer gives no
/// access to its output.
#[derive(Clone, Default)]
struct Ciphertext(Rc<RefCell<Vec<u8>>>);

impl Write for Ciphertext {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const IN_MEMORY: &str = "a write to memory succeeds";

impl Encryption {
    pub fn begin(Recipients(recipients): &Recipients) -> Result<Self, StorageError> {
        let ciphertext = Ciphertext::default();
        if recipients.is_empty() {
            return Ok(Self { writer: None, ciphertext });
        }
        let invalid = |reason| StorageError::Recipient { origin: "these recipients".to_owned(), reason };
        if recipients.len() > RECIPIENTS_MAX_COUNT {
            return Err(invalid(format!("there are more than {RECIPIENTS_MAX_COUNT}")));
        }
        let encryptor =
            Encryptor::with_recipients(recipients.iter().map(|(key, _)| key.as_ref())).map_err(|error| {
                match error {
                    EncryptError::IncompatibleRecipients { .. } => {
                        invalid("post-quantum keys cannot be mixed with others".to_owned())
                    }
                    error => invalid(error.to_string()),
                }
            })?;
        Ok(Self { writer: Some(encryptor.wrap_output(ciphertext.clone()).expect(IN_MEMORY)), ciphertext })
    }

    /// Encrypts the next chunk, and returns the ciphertext that is ready so far, which may be empty. Without
    /// recipients, returns `plaintext` unchanged.
    pub fn convert(&mut self, plaintext: Bytes) -> Bytes {
        let Some(writer) = &mut self.writer else { return plaintext };
        writer.write_all(&plaintext).expect(IN_MEMORY);
        self.ciphertext.0.take().into()
    }

    /// Ends the encryption, and returns the remaining ciphertext.
    pub fn finish(self) -> Bytes {
        if let Some(writer) = self.writer {
            writer.finish().expect(IN_MEMORY);
        }
        self.ciphertext.0.take().into()
    }
}

/// The age secret keys with which to try decrypting a backup.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn Identity>>);

impl Identities {
    pub fn read(files: &[PathBuf]) -> Result<Self, StorageError> {
        let mut all = Vec::new();
        for path in files {
            let invalid = |reason| StorageError::Identity { origin: name_of(path), reason };
            all.extend(keys_in(path, identity).map_err(invalid)?);
        }
        Ok(Self(all))
    }

    /// Decrypts a file for which [`is_encrypted`] holds.
    pub fn decrypt<R: BufRead>(&self, path: &Path, input: R) -> Result<StreamReader<R>, StorageError> {
        let path = || path.to_owned();
        let corrupt =
            |_| StorageError::Corrupt { path: path(), reason: "its age header is invalid".to_owned() };
        let decryptor = Decryptor::new_buffered(input).map_err(corrupt)?;
        if decryptor.is_scrypt() {
            return Err(StorageError::OtherEncryption { path: path() });
        }
        decryptor.decrypt(self.0.iter().map(Box::as_ref)).map_err(|error| match error {
            DecryptError::NoMatchingKeys if self.0.is_empty() => StorageError::NoIdentity { path: path() },
            DecryptError::NoMatchingKeys => StorageError::WrongIdentity { path: path() },
            error => corrupt(error),
        })
    }
}

/// Whether a file is encrypted with age. `start` must be the file's first [`HEADER_MAX_BYTES`]. Fails if the
/// file is ASCII-armored, or if its age header does not end within `start`.
pub fn is_encrypted(path: &Path, start: &[u8]) -> Result<bool, StorageError> {
    if start.starts_with(ARMOR_MAGIC) {
        return Err(StorageError::OtherEncryption { path: path.to_owned() });
    }
    let is_encrypted = start.starts_with(MAGIC);
    if is_encrypted && !start.windows(HEADER_END.len()).any(|bytes| bytes == HEADER_END) {
        return Err(StorageError::Corrupt {
            path: path.to_owned(),
            reason: "its age header has no end".to_owned(),
        });
    }
    Ok(is_encrypted)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use age::secrecy::ExposeSecret;

    use super::*;

    #[test]
    fn a_post_quantum_key_decrypts_what_was_encrypted_in_chunks_and_no_cut_file_passes() {
        let key = age::pq::Identity::generate();
        let recipients = Recipients::read(&[key.to_public().to_string()], &[]).unwrap();
        let identities = Identities(vec![identity(key.to_string().expose_secret()).ok().unwrap()]);
        let (plaintext, mut encryption) =
            (Bytes::from(vec![7; 70_000]), Encryption::begin(&recipients).unwrap());
        let chunks = [encryption.convert(plaintext.slice(..9)), encryption.convert(plaintext.slice(9..))];
        let first_block = chunks.concat().len();
        let file = [chunks.concat(), encryption.finish().into()].concat();
        let decrypt = |file: &[u8]| {
            let (path, mut all) = (Path::new("monday"), Vec::new());
            is_encrypted(path, file).ok()?;
            identities.decrypt(path, file).ok()?.read_to_end(&mut all).ok().map(|_| all)
        };
        assert_eq!(decrypt(&file).unwrap(), plaintext);
        for length in [30, chunks[0].len(), first_block, file.len() - 1] {
            assert_eq!(decrypt(&file[..length]), None, "{length}");
        }
    }
}
