//! Proofs that a caller of the authority is the member that it claims to be.

use bytes::Bytes;
use thane_wire::DecodeError;
use thane_wire::wire::{Reader, Wire, Writer};

use super::Caller;
use crate::layer::LayerContext;
use crate::layers::topics::Topics;
use crate::layers::topics::keys::{Claim, ClaimResult, KeySeed, Signed};
use crate::layers::topics::messages::expect_fields;

/// The domain separation label for signed proofs of identity.
const CALLER_LABEL: &str = "thane caller 1";

impl Topics {
    /// Creates a proof of identity. It signs both names, so that the callee cannot replay it to
    /// another member.
    pub(super) fn proof_for(&mut self, cx: &mut LayerContext<'_>, to: &str) -> Bytes {
        if self.own_key.is_none() {
            // If the application has set no key, a temporary key for this process is enough.
            let mut seed = KeySeed::default();
            seed.as_chunks_mut::<4>()
                .0
                .iter_mut()
                .for_each(|chunk| *chunk = cx.random().to_le_bytes());
            let made = self.clock(cx.now());
            // If this fails, the callee rejects the call and gives the reason.
            _ = self.set_own_key(cx, seed, made, false);
        }
        let Some(own) = &self.own_key else {
            return Bytes::new();
        };
        let signature = own.sign(&caller_statement(&cx.own_name(), to));
        let mut out = Vec::new();
        let mut w = Writer::rpc(&mut out);
        own.claim.write(w.array(2).bytes(&signature));
        out.into()
    }

    /// Verifies a proof of identity. The proof includes the key, since this member may not know the
    /// caller's key yet.
    pub(super) fn check_caller(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        proof: &[u8],
    ) -> Result<Caller, DecodeError> {
        let r = &mut Reader::new(proof);
        expect_fields(r, "proof", 2, "a proof has too few fields")?;
        let signature: [u8; 64] = Wire::read(r, "signature")?;
        let claim = Claim::read(r, "claim")?;
        if &*claim.member != by || self.merge_claim(cx, &claim, false) == ClaimResult::False {
            return Ok(Caller::False);
        }
        Ok(
            match self
                .members
                .is_signed(by, &caller_statement(by, &cx.own_name()), &signature)
            {
                Signed::Yes => Caller::Proven,
                Signed::Doubted | Signed::Unknown => Caller::Doubted,
                Signed::No => Caller::False,
            },
        )
    }
}

/// Returns the bytes that a caller signs.
fn caller_statement(by: &str, to: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Writer::rpc(&mut out).str(CALLER_LABEL).str(by).str(to);
    out
}
