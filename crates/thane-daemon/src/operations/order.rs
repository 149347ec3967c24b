//! The voters: their state, and changes to them.

mod adoption;

use thane::Error;
use thane::access::{Kind, Level};
use thane::topics::authority::Change;
use thane::voters::administration;
pub(super) use thane::voters::administration::{card, voters};
use thane_wire::rpc::{AdoptLog, ChangeOrder, OrderStatus, OrderVoter};

use super::{Context, Operation, View};

impl Operation for OrderStatus {
    type Output = Vec<OrderVoter>;
    const VIEW: View = View::Topics;
    const IS_FOR_HOST: bool = true;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Read));

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        // A member that is shut out reaches no voter, which would look like a lost quorum.
        cx.node().ensure_admitted()?;
        voters(cx.node()).await
    }
}

/// Adds or removes a voter, or transfers the leadership, in all groups.
#[derive(Debug)]
pub(crate) struct ChangeVoters(pub(crate) Change);

impl Operation for ChangeVoters {
    type Output = ();
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        administration::change(cx.node(), &self.0).await
    }
}

/// The RPC's form of [`ChangeVoters`].
impl Operation for ChangeOrder {
    type Output = ();
    const VIEW: View = View::Topics;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Operator, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let change = match self.change.as_str() {
            "add" => Change::Add(self.member),
            "remove" => Change::Remove(self.member),
            "lead" => Change::Lead(self.member),
            "adopt" => return AdoptLog::new(&self.member, false).run(cx).await.map(drop),
            "resize" => {
                let invalid =
                    |_| Error::invalid(format!("{:?} is not a number of bytes", self.member));
                Change::Resize(self.member.parse().map_err(invalid)?)
            }
            other => {
                return Err(Error::invalid(format!(
                    "unknown voter change {other:?}: expected add, remove, lead, resize or adopt"
                )));
            }
        };
        ChangeVoters(change).run(cx).await
    }
}
