//! Commands that the agent forwards to other cells.

use thane::{Error, ErrorKind};
use thane_wire::rpc::{
    AskCells, CellAnswer, Command, Incoming, Record, Request, Response, ResponseDecoder,
    ValueDecoder,
};
use thane_wire::serf_errors;

use super::{Client, RpcError};

/// One cell's response, and the records that follow it.
#[derive(Debug)]
pub struct Remote {
    pub response: Response,
    pub records: Vec<Record>,
}

impl Remote {
    fn read(command: &Command, answer: &CellAnswer) -> Result<Self, RpcError> {
        if !answer.error.is_empty() {
            return Err(RpcError::Agent(failed_call(answer)));
        }
        let mut decoder = ResponseDecoder::new();
        decoder.expect(0, command.clone());
        decoder.push(&answer.response);
        let Some(Incoming::Response(response)) = decoder.next_incoming()? else {
            return Err(RpcError::Unexpected);
        };
        if let Some(error) = decoder.error_of(&response) {
            return Err(RpcError::Agent(error));
        }
        let mut records = Vec::new();
        while let Some(Incoming::Record { record, .. }) = decoder.next_incoming()? {
            records.push(record);
        }
        Ok(Self { response, records })
    }
}

/// Builds the error for a call to which the cell did not respond. A header with the error's kind may
/// be missing.
fn failed_call(answer: &CellAnswer) -> Error {
    let mut decoder = ResponseDecoder::new();
    decoder.push(&answer.response);
    let typed = match decoder.next_incoming() {
        Ok(Some(Incoming::Response(response))) => decoder.error_of(&response),
        _ => None,
    };
    let error = typed.unwrap_or_else(|| serf_errors::agent_error(&answer.error));
    if answer.is_uncertain {
        error.with_kind(ErrorKind::InDoubt)
    } else {
        error
    }
}

impl Client {
    /// Sends all further commands to a contact of `cell`.
    pub fn in_cell(self, cell: Option<String>) -> Self {
        Self { cell, ..self }
    }

    /// Executes a command in this client's cell, or in all cells if none is set. `take` receives
    /// each response as it arrives.
    pub fn ask_cells(
        &mut self,
        request: &Request,
        take: impl FnMut(String, Result<Remote, RpcError>),
    ) -> Result<(), RpcError> {
        let mut bytes = Vec::new();
        request.encode(0, &mut bytes);
        self.carry(&request.command(), &bytes, take)
    }

    pub(super) fn exchange_with_cell(
        &mut self,
        command: &Command,
        request: &[u8],
    ) -> Result<Response, RpcError> {
        let mut answer = Err(RpcError::Unexpected);
        self.carry(command, request, |_cell, remote| answer = remote)?;
        Ok(answer?.response)
    }

    fn carry(
        &mut self,
        command: &Command,
        request: &[u8],
        mut take: impl FnMut(String, Result<Remote, RpcError>),
    ) -> Result<(), RpcError> {
        let mut values = ValueDecoder::new();
        values.push(request);
        let body = request[values.next_value()?.map_or(0, <[u8]>::len)..].to_vec();
        // The wrapping command itself goes to the local agent.
        let cell = self.cell.take();
        let mut ask = AskCells {
            cells: cell.iter().cloned().collect(),
            command: command.name().to_owned(),
            body,
        };
        let mut poll = || loop {
            let arrived = self.call(&std::mem::take(&mut ask))?;
            for answer in arrived.answers {
                take(answer.cell.clone(), Remote::read(command, &answer));
            }
            if arrived.is_done {
                return Ok(());
            }
        };
        let result = poll();
        self.cell = cell;
        result
    }
}
