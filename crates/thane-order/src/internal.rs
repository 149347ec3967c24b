//! What only Thane's agent and tests use. Any release may change it.

use bytes::Bytes;

use crate::group_state::GroupState;
pub use crate::raft_group::superseded::has_obsolete_log;
pub use crate::recovery::request::RecoveryRefusal;
pub use crate::recovery::{Recovered, mark_replaced, recover, seems_replaced};
pub use crate::replaced::REPLACED_DIRECTORY;
pub use crate::settings::{RunningVoter, StartError, check_settings, start_voter};
use crate::types::{VoterRequest, VoterResponse};

/// Decodes arbitrary bytes as each type that voters exchange, for fuzzing. Anything that decodes
/// must survive a round trip.
pub fn try_bytes(bytes: &Bytes) {
    if let Ok((to, request)) = VoterRequest::decode(bytes) {
        let again = VoterRequest::decode(&request.encode(to)).map(|decoded| format!("{decoded:?}"));
        assert_eq!(again, Ok(format!("{:?}", (to, request))));
    }
    if let Ok(response) = VoterResponse::decode(bytes) {
        assert_eq!(
            VoterResponse::decode(&response.encode()).as_ref(),
            Ok(&response)
        );
    }
    if let Ok(state) = GroupState::decode(bytes) {
        assert_eq!(GroupState::decode(&state.encode()).as_ref(), Ok(&state));
    }
}
