//! The part of the [`LayerContext`] that concerns [member identities](crate::identity).

use thane_wire::DecodeError;
use thane_wire::wire::{self, Wire};

use super::LayerContext;
use crate::api::output::StreamId;
use crate::trust::credential::{AdmissionGrant, Identity};
use crate::trust::directory::Directory;
use crate::trust::grant::Role;

impl LayerContext<'_> {
    pub(crate) fn requires_identities(&self) -> bool {
        self.cx.requires_identities()
    }

    /// Returns whether a message must be dropped because of the sender that it names: another member
    /// has sent it, or that sender is outdated.
    pub(crate) fn refuses_sender(&mut self, claimed: &str) -> bool {
        self.cx.is_impersonation(claimed, "a layer's message") || self.cx.is_outdated(claimed)
    }

    /// Passes on a decoded message, unless its sender is [refused](Self::refuses_sender).
    pub(crate) fn check_sender<'a, T>(
        &mut self,
        read: Result<(&'a str, T), DecodeError>,
    ) -> Result<(&'a str, T), DecodeError> {
        match read {
            Ok((by, _)) if self.refuses_sender(by) => {
                Err(DecodeError::Malformed("its sender is refused"))
            }
            other => other,
        }
    }

    /// Returns the role of a stream's peer, or `None` if identities are off. A peer without an
    /// identity has the lowest role.
    pub(crate) fn role_on(&self, stream: StreamId) -> Option<Role> {
        self.cx.identities.as_ref()?;
        let peer = self
            .cx
            .stream_state(stream)
            .and_then(|state| state.peer.as_ref());
        Some(peer.map_or(Role::Member, |peer| peer.role))
    }

    /// Sends a request to the application, followed by the caller's role if roles are enforced.
    pub(crate) fn tell_with_role(&mut self, request: &impl Wire, role: Option<Role>) {
        let mut encoded = wire::encode(request);
        if self.requires_identities() {
            encoded.extend(wire::encode(&role.unwrap_or(Role::Member)));
        }
        self.tell_owned(encoded);
    }

    /// Returns the current role of a member whose admission has a valid signature.
    pub(crate) fn role_by(&self, name: &str, admission: &AdmissionGrant) -> Option<Role> {
        self.cx
            .identities
            .as_ref()?
            .directory
            .role(name, admission)
            .ok()
    }

    /// Returns whether the messages of a member whose admission has a valid signature still count.
    pub(crate) fn accepts_messages_of(&self, name: &str, admission: &AdmissionGrant) -> bool {
        self.cx
            .identities
            .as_ref()
            .is_some_and(|it| it.directory.accepts_messages_of(name, admission))
    }

    pub(crate) fn own_identity(&self) -> Option<&Identity> {
        self.cx
            .identities
            .as_ref()
            .map(|identities| &identities.own)
    }

    /// Returns the directory if it has not been updated with this generation of the operator
    /// records. The caller must then update it.
    pub(crate) fn directory_before(&mut self, generation: u64) -> Option<&mut Directory> {
        let identities = self.cx.identities.as_mut()?;
        (identities.records_generation.replace(generation) != Some(generation))
            .then_some(&mut identities.directory)
    }
}
