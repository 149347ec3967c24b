//! RPC items that programs written for Thane 0.1.2 may use.

use crate::rpc::{
    ChangeOrder, CreateTopic, DeleteTopic, Diagnose, DistrustMemberKey, Explain, KeysStatus,
    ListTopics, MemberKeys, OrderStatus, Publish, ReadKeys, ReadTopic, RenewMemberKey, Request,
    RpcCommand, ThaneRequest, TimeoutClass, TrustMemberKey, WatchKeys, WriteKeys,
};

/// The former name of [`TimeoutClass`].
#[deprecated(note = "renamed to `TimeoutClass`")]
pub type Patience = TimeoutClass;

/// Like [`Service`](crate::rpc::Service), but its errors have no kind.
#[deprecated(note = "implement `Service` instead")]
pub trait Handler<C: RpcCommand> {
    /// Executes the command, and returns its response or an error message.
    fn answer(&mut self, request: C) -> impl Future<Output = Result<C::Answer, String>> + Send;
}

/// Maps the [`Request`] variants that predate the table to their request types. External code
/// constructs and matches these variants.
macro_rules! variants {
    ($($command:ident $variant:tt = $request:tt;)+) => {
        impl From<ThaneRequest> for Request {
            #[allow(unreachable_patterns, reason = "the last arm only matches commands without a dedicated variant")]
            fn from(request: ThaneRequest) -> Self {
                match request {
                    $(ThaneRequest::$command $request => Self::$command $variant,)+
                    request => Self::Thane(request),
                }
            }
        }

        impl Request {
            /// The name of one of Thane's own commands.
            pub(crate) fn thane_name(&self) -> &'static str {
                match self {
                    $(Self::$command { .. } => $command::NAME,)+
                    Self::Thane(request) => request.name(),
                    _ => "",
                }
            }
        }

        /// Fails with the original request if it is one of Serf's.
        impl TryFrom<Request> for ThaneRequest {
            type Error = Request;

            fn try_from(request: Request) -> Result<Self, Request> {
                match request {
                    $(Request::$command $variant => Ok(Self::$command $request),)+
                    Request::Thane(request) => Ok(request),
                    request => Err(request),
                }
            }
        }
    };
}

variants! {
    Explain { node } = (Explain { node });
    Diagnose {} = (Diagnose);
    CreateTopic { name, settings } = (CreateTopic { name, settings });
    DeleteTopic { name } = (DeleteTopic { name });
    ListTopics {} = (ListTopics);
    Publish(publish) = (publish);
    ReadTopic(read) = (read);
    MemberKeys {} = (MemberKeys);
    TrustMemberKey { member, key } = (TrustMemberKey { member, key });
    DistrustMemberKey { member, key } = (DistrustMemberKey { member, key });
    RenewMemberKey {} = (RenewMemberKey);
    OrderStatus {} = (OrderStatus);
    ChangeOrder { change, member } = (ChangeOrder { change, member });
    ReadKeys(read) = (read);
    WriteKeys(edits) = (WriteKeys { edits });
    WatchKeys(watch) = (watch);
    KeysStatus {} = (KeysStatus);
}
