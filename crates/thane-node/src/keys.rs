//! Cluster-wide key management: installing, using, removing and listing gossip keys.

use std::time::Duration;

use thane_core::{CommandError, Input, Key, KeyCommand, KeyReport, KeyUse, Outcome};

use crate::error::KeysError;
use crate::node::Node;

/// Each key operation queries all live members, including this node. It completes when all have
/// responded, or after a timeout that scales with the cluster size. A report is returned even if
/// members refuse or do not respond: [`KeyReport::result`] shows whether all succeeded, and
/// [`KeyReport::messages`] holds the errors of those that failed.
///
/// To rotate the cluster's key, install the new key, use it, and then remove the old key, checking
/// that each step succeeded before the next. A member that was down during the rotation does not
/// get the new key: put the new key first in its keyring file before restarting it.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use thane::{Key, Node};
///
/// let (old, new) = (Key::new(&[1; 32])?, Key::new(&[2; 32])?);
/// let node = Node::builder().name("web").bind("127.0.0.1:0").key(old.clone()).start().await?;
///
/// node.install_key(new.clone()).await?.result()?;
/// node.use_key(new.clone()).await?.result()?;
/// node.remove_key(old).await?.result()?;
///
/// let report = node.list_keys().await?;
/// assert_eq!(report.keys[&new.to_base64()], report.nodes);
/// # Ok(())
/// # }
/// ```
impl Node {
    /// Adds a key to every member's keyring. The key is then accepted for decryption, but not yet
    /// used for encryption.
    ///
    /// # Errors
    /// If the query could not be sent.
    pub async fn install_key(&self, key: Key) -> Result<KeyReport, KeysError> {
        self.keys(KeyCommand::Install(key), 0).await
    }

    /// Makes an installed key the primary key, which every member encrypts with. First checks which
    /// members have the key. Nothing changes if a live member is missing the key, returns a
    /// truncated list without it, or does not respond, because that member could no longer decrypt
    /// the others' messages. The report then names those members.
    ///
    /// # Errors
    /// If the query could not be sent.
    pub async fn use_key(&self, key: Key) -> Result<KeyReport, KeysError> {
        self.keys(KeyCommand::Use(key), 0).await
    }

    /// Removes a key from every member's keyring. First checks which members encrypt with the key.
    /// Nothing changes if a live member does so or does not respond, because the others could no
    /// longer decrypt its messages. The report then names those members.
    ///
    /// # Errors
    /// If the query could not be sent.
    pub async fn remove_key(&self, key: Key) -> Result<KeyReport, KeysError> {
        self.keys(KeyCommand::Remove(key), 0).await
    }

    /// Lists the keys of all members. For each key, in base64, the report counts the members that
    /// have it and the members that encrypt with it.
    ///
    /// # Errors
    /// If the query could not be sent.
    pub async fn list_keys(&self) -> Result<KeyReport, KeysError> {
        self.keys(KeyCommand::List, 0).await
    }

    /// Returns this node's usage of each key since it started, with the current key last. At most
    /// 16 keys are tracked. Empty if encryption is disabled.
    ///
    /// The cluster as a whole should encrypt no more than 2³² packets with one key, because nonces
    /// are random and may repeat beyond that. A member sends about two packets per second, so 1,000
    /// members reach the limit in 25 days.
    pub async fn key_uses(&self) -> Vec<KeyUse> {
        self.read(|core| core.key_uses().to_vec())
            .await
            .unwrap_or_default()
    }

    /// Returns a lower bound on how long the current key has been in use: the time since the
    /// keyring file was written ([`crate::Builder::keyring_file`]), or since this node first
    /// encrypted with the key. `None` if the node has not encrypted anything.
    pub async fn key_age(&self) -> Option<Duration> {
        let uses = self.key_uses().await;
        let here = self.now().since(uses.last()?.since);
        // Only the first key can predate this run of the node.
        Some(if uses.len() == 1 {
            here + self.inner.keyring_age
        } else {
            here
        })
    }

    /// Runs any of the four key commands. Each response is also relayed through up to
    /// `relay_factor` members, to guard against packet loss.
    ///
    /// If the future is dropped, the command still takes effect.
    ///
    /// # Errors
    /// If the query could not be sent: this node has too many queries running, the query is too
    /// large, or the node has stopped.
    pub async fn keys(
        &self,
        command: KeyCommand,
        relay_factor: u8,
    ) -> Result<KeyReport, KeysError> {
        let report = self.carry_out(
            Input::Keys {
                command,
                relay_factor,
            },
            |outcome| match outcome {
                Outcome::Keys(report) => Ok(report),
                other => Err(other),
            },
        );
        report.await.map_err(|refused| match refused {
            CommandError::Stopped => KeysError::Stopped,
            refused => KeysError::Refused(refused),
        })
    }
}
