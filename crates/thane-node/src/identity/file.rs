//! The file with a member's private key and credential.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use thane_core::identity::{Identity, Mode, PublicKey};
use thane_core::operator::Record;

use super::provenance;
use super::token::{JoinToken, format_key, read_secret, write_secret};
use crate::access::OperatorPublicKey;
use crate::error::StartError;
use crate::files;
use crate::system::random;

/// The prefix of the line that holds the identity. The encoding after the prefix is versioned.
const PREFIX: &str = "thane-member-identity:";
/// Maximum size of the file. This is far more than any identity needs, and guards against a path
/// that names the wrong file.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A builder's settings for identities.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    pub(crate) mode: Mode,
    pub(crate) path: PathBuf,
    pub(crate) token: Option<JoinToken>,
}

impl Settings {
    /// Reads the member's identity, or makes one with the token and stores it. `records` returns the
    /// member's persisted operator records, which show whether its data may be used with that token.
    pub(crate) fn load(
        &self,
        name: &str,
        trusted: &[OperatorPublicKey],
        records: impl FnOnce() -> Result<Vec<Record>, StartError>,
    ) -> Result<Identity, StartError> {
        let path = self.path.display();
        match (open(&self.path)?, &self.token) {
            (Some(stored), token)
                if stored.credential().name() == name
                    && token
                        .as_ref()
                        .is_none_or(|token| token.id() == stored.credential().token()) =>
            {
                Ok(stored)
            }
            (stored, Some(token)) => {
                match provenance::former_operator(&records()?, trusted, stored.as_ref(), token) {
                    Some(key) => keep_identity(name, stored, key),
                    None => self.enroll(name, token, stored.as_ref()),
                }
            }
            (Some(stored), None) => {
                let owner = stored.credential().name();
                let names = stored.credential().grant().names();
                let problem = format!(
                    "{path} is the identity of {owner:?}, whose token covers {names:?}, but this \
                     member is named {name:?}"
                );
                Err(StartError::NoJoinToken { problem })
            }
            (None, None) => Err(StartError::NoJoinToken {
                problem: format!("{name:?} has no identity in {path} yet"),
            }),
        }
    }

    /// The path at which the identity created with `token` is kept while another token is in use.
    /// If the switch turns out to be a mistake, `token` may be closed by then, and the identity
    /// could not be created again.
    fn set_aside_path(&self, token: &PublicKey) -> PathBuf {
        files::with_suffix(&self.path, &format!(".previous-{:.12}", format_key(token)))
    }

    /// Switches to the identity for `token`: the one that was set aside, or else a new one.
    fn enroll(
        &self,
        name: &str,
        token: &JoinToken,
        previous: Option<&Identity>,
    ) -> Result<Identity, StartError> {
        let former_path = self.set_aside_path(&token.id());
        let former = open(&former_path)?.filter(|former| {
            former.credential().name() == name && former.credential().token() == token.id()
        });
        let is_restored = former.is_some();
        let identity = former.map_or_else(|| create(name, token), Ok)?;
        // A copy of another member's data directory must not leave that member's key behind.
        if let Some(previous) = previous.filter(|previous| previous.credential().name() == name) {
            let path = self.set_aside_path(&previous.credential().token());
            write(&path, previous)?;
            let key = format_key(&previous.credential().key());
            tracing::warn!(target: "thane::serf", kind = "identity_replaced", "the join token has changed; the previous member key {key} is kept in {}, and \
                 stays valid until it is revoked", path.display());
        }
        if let Some(owner) = previous
            .map(|previous| previous.credential().name())
            .filter(|owner| *owner != name)
        {
            tracing::warn!(target: "thane::serf", kind = "identity_copied", "this data directory belonged to {owner:?}, and still has that member's signing \
                 key for topics; if it is a copy, start with an empty directory instead");
        }
        write(&self.path, &identity)?;
        let key = format_key(&identity.credential().key());
        let role = token.grant().role();
        if is_restored {
            // Delete the set-aside copy. Otherwise, removing the identity file would restore this
            // key instead of creating a new one.
            fs::remove_file(&former_path).map_err(|error| StartError::Identity {
                problem: format!("cannot remove {}: {error}", former_path.display()),
            })?;
        }
        let verb = if is_restored { "restored" } else { "created" };
        tracing::info!(target: "thane::serf", kind = "identity_created", "{verb} the member key {key} with the role {role} in {}", self.path.display());
        Ok(identity)
    }
}

/// Ignores a new join token, because the member's data was written under the `former` operator key.
fn keep_identity(
    name: &str,
    stored: Option<Identity>,
    former: OperatorPublicKey,
) -> Result<Identity, StartError> {
    let problem = provenance::explain(former);
    let Some(identity) = stored.filter(|stored| stored.credential().name() == name) else {
        return Err(StartError::Identity { problem });
    };
    tracing::warn!(target: "thane::serf", kind = "identity_kept", "{problem}. This member keeps its previous identity, which only its own cluster \
         admits. If it joins, the new join token takes effect at the next start");
    Ok(identity)
}

fn create(name: &str, token: &JoinToken) -> Result<Identity, StartError> {
    let seed = random().map_err(|_unavailable| StartError::NoRandomness)?;
    token
        .0
        .admit(name, seed)
        .map_err(|error| StartError::Identity {
            problem: error.to_string(),
        })
}

fn open(path: &Path) -> Result<Option<Identity>, StartError> {
    read(path).map_err(|problem| StartError::Identity {
        problem: format!(
            "cannot use {}: {problem}. Restore the file, or remove it to join again with an open \
             join token",
            path.display()
        ),
    })
}

fn read(path: &Path) -> io::Result<Option<Identity>> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    }
    let bytes = read_secret(&String::from_utf8_lossy(&bytes), PREFIX)
        .ok_or_else(|| io::Error::other("it is damaged, or is not an identity"))?;
    Identity::decode(&bytes).map(Some).map_err(io::Error::other)
}

fn write(path: &Path, identity: &Identity) -> Result<(), StartError> {
    let credential = identity.credential();
    let comment = format!(
        "the private key of {:?}; public key: {}",
        credential.name(),
        format_key(&credential.key())
    );
    files::replace(
        path,
        write_secret(&comment, PREFIX, &identity.encode()).as_bytes(),
    )
    .map_err(|error| StartError::Identity {
        problem: format!("cannot write {}: {error}", path.display()),
    })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use tempfile::{TempDir, tempdir};

    use super::*;
    use crate::access::OperatorKey;
    use crate::identity::{Grant, Role};

    const FIRST_VERSION: &str = include_str!("../../tests/vectors/identity-1");

    fn file(directory: &TempDir) -> PathBuf {
        directory.path().join("identity")
    }

    fn load(
        directory: &TempDir,
        name: &str,
        token: Option<&JoinToken>,
    ) -> Result<Identity, String> {
        let settings = Settings {
            mode: Mode::Required,
            path: file(directory),
            token: token.cloned(),
        };
        settings
            .load(name, &[], || Ok(Vec::new()))
            .map_err(|error| error.to_string())
    }

    fn token(names: &str) -> JoinToken {
        let grant = Grant::new(names, Role::Member).unwrap();
        OperatorKey::generate()
            .unwrap()
            .join_token(&grant, SystemTime::UNIX_EPOCH)
            .unwrap()
    }

    #[test]
    fn a_token_is_needed_only_once_and_another_one_replaces_the_identity() {
        let directory = tempdir().unwrap();
        let first = token("web-*");
        assert!(
            load(&directory, "web-1", None)
                .unwrap_err()
                .contains("no identity")
        );
        let identity = load(&directory, "web-1", Some(&first)).unwrap();
        #[cfg(unix)]
        assert_eq!(
            std::os::unix::fs::MetadataExt::mode(&fs::metadata(file(&directory)).unwrap()) & 0o777,
            0o600
        );
        assert_eq!(load(&directory, "web-1", Some(&first)).unwrap(), identity);
        assert_eq!(load(&directory, "web-1", None).unwrap(), identity);

        let renewed = load(&directory, "web-1", Some(&token("web-1"))).unwrap();
        assert_ne!(renewed.credential().key(), identity.credential().key());
        let previous = format!("identity.previous-{}", &format_key(&first.id())[..12]);
        assert_eq!(
            read(&directory.path().join(previous)).unwrap(),
            Some(identity)
        );
    }

    #[test]
    fn a_copied_directory_gets_its_own_key_or_an_error_that_names_what_is_covered() {
        let directory = tempdir().unwrap();
        let token = token("web-*");
        let original = load(&directory, "web-1", Some(&token)).unwrap();
        for (name, token) in [("web-2", None), ("db-1", Some(&token))] {
            assert!(load(&directory, name, token).unwrap_err().contains("web-*"));
            assert_eq!(read(&file(&directory)).unwrap().as_ref(), Some(&original));
        }
        assert_ne!(
            load(&directory, "web-2", Some(&token)).unwrap().seed(),
            original.seed()
        );
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn a_file_of_the_first_version_is_still_read() {
        let directory = tempdir().unwrap();
        fs::write(file(&directory), FIRST_VERSION).unwrap();
        let identity = load(&directory, "web-1", None).unwrap();
        assert!(FIRST_VERSION.contains(&format_key(&identity.credential().key())));
        assert_eq!(
            identity.credential().grant(),
            &Grant::new("web-*", Role::Member).unwrap()
        );
    }

    #[test]
    fn a_damaged_file_is_never_overwritten() {
        let directory = tempdir().unwrap();
        let mut flipped = read_secret(FIRST_VERSION, PREFIX).unwrap();
        *flipped.last_mut().unwrap() ^= 1;
        for text in [
            "",
            &FIRST_VERSION[..FIRST_VERSION.len() - 9],
            &write_secret("", PREFIX, &flipped),
        ] {
            fs::write(file(&directory), text).unwrap();
            assert!(
                load(&directory, "web-1", Some(&token("web-*")))
                    .unwrap_err()
                    .contains("Restore the file")
            );
            assert_eq!(fs::read_to_string(file(&directory)).unwrap(), text);
        }
    }
}
