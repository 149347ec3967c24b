//! Dispatches Thane-specific commands to the API layer.

use thane::Error;
use thane_http::admission::Class;
use thane_services::Owner;
use thane_wire::rpc::{
    AskCells, CellAnswers, Command, Declares, ExportKeys, HeldService, HoldService, RestoreBackup,
    RpcCommand, SaveBackup, Service, ThaneRequest, UploadBackup,
};

use super::backup::Transfers;
use super::cells::FanOut;
use crate::operations::registrations::{self, ClaimService, Lifeline, ReleaseService};
use crate::operations::{Caller, Operation};

/// The state that a connection keeps between commands.
#[derive(Debug)]
pub(super) struct Dispatcher {
    pub(super) caller: Caller,
    /// The `ask-cells` command whose responses are still arriving.
    fan_out: Option<FanOut>,
    lifeline: Option<Box<Lifeline>>,
    pub(super) transfers: Option<Box<Transfers>>,
}

impl Dispatcher {
    pub(super) fn new(caller: Caller) -> Self {
        Self {
            caller,
            fan_out: None,
            lifeline: None,
            transfers: None,
        }
    }
}

impl<C: RpcCommand + Operation<Output = C::Answer>> Service<C> for Dispatcher {
    fn call(&mut self, request: C) -> impl Future<Output = Result<C::Answer, Error>> + Send {
        self.caller.call(request)
    }
}

/// Returns the class that a command declares. Serf's commands write neither keys nor topics.
pub(super) fn class_of(command: &Command) -> Class {
    ThaneRequest::declared::<Dispatcher, Class>(command.name()).unwrap_or(Class::Other)
}

impl<C: RpcCommand + Operation> Declares<C, Class> for Dispatcher {
    const VALUE: Class = C::CLASS;
}

/// Declares the classes of the commands that are not operations.
macro_rules! classes {
    ($($command:ty => $class:ident),+) => { $(
        impl Declares<$command, Class> for Dispatcher {
            const VALUE: Class = Class::$class;
        }
    )+ };
}

classes! {
    AskCells => Other,
    ExportKeys => Other,
    HoldService => Other,
    RestoreBackup => Other,
    SaveBackup => Other,
    UploadBackup => Restore
}

/// This command wraps another RPC request, so it is translated here and is not an operation itself.
impl Service<AskCells> for Dispatcher {
    async fn call(&mut self, request: AskCells) -> Result<CellAnswers, Error> {
        let mut fan_out = match self.fan_out.take() {
            _ if !request.command.is_empty() => {
                Box::pin(FanOut::begin(&mut self.caller, request)).await?
            }
            begun => begun.ok_or_else(|| {
                Error::invalid(
                    "this connection has no request to other cells in progress; set Command to \
                     start one",
                )
            })?,
        };
        let answers = fan_out.poll().await;
        self.fan_out = (!answers.is_done).then_some(fan_out);
        Ok(answers)
    }
}

impl Service<HoldService> for Dispatcher {
    async fn call(&mut self, request: HoldService) -> Result<HeldService, Error> {
        let spec = registrations::parse(&request.definition)?;
        let owner = request.owner.map(Owner);
        if request.releases {
            let owner = owner.ok_or_else(|| Error::invalid("Release requires Owner"))?;
            self.caller
                .call(ReleaseService {
                    id: spec.id(),
                    owner,
                })
                .await?;
            return Ok(HeldService::default());
        }

        let mut lifeline = Box::pin(self.caller.call(ClaimService { spec, owner })).await?;
        let claim = lifeline.claim;
        if request.attaches && self.lifeline.is_none() {
            lifeline.attach();
            self.lifeline = Some(Box::new(lifeline));
        }
        Ok(HeldService {
            owner: claim.owner.0,
            is_active: claim.is_active,
        })
    }
}
