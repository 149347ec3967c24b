//! Commands that the agent carries to other cells.

use thane::{Error, ErrorKind};
use thane_wire::legacy_errors;
use thane_wire::rpc::{
    AskCells, CellAnswer, Command, Incoming, Record, Request, Response, ResponseDecoder, ValueDecoder,
};

use super::{Client, RpcError};

/// The response of one cell, and the records behind it.
#[derive(Debug)]
pub(crate) struct Remote {
    pub(crate) response: Response,
    pub(crate) records: Vec<Record>,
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

/// The error of a call that has no response from the cell. An earlier agent sends no header with its kind.
fn failed_call(answer: &CellAnswer) -> Error {
    let mut decoder = ResponseDecoder::new();
    decoder.push(&answer.response);
    let typed = match decoder.next_incoming() {
        Ok(Some(Incoming::Response(response))) => decoder.error_of(&response),
        _ => None,
    };
    let error = typed.unwrap_or_else(|| legacy_errors::agent_error(&answer.error));
    if answer.is_uncertain { error.with_kind(ErrorKind::InDoubt) } else { error }
}

impl Client {
    /// From now on a contact of this cell executes all commands.
    pub(crate) fn in_cell(self, cell: Option<String>) -> Self {
        Self { cell, ..self }
    }

    /// Has the cell of this client execute a command, or all cells if it has none. `take` gets each answer as it arrives.
    pub(crate) fn ask_cells(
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
        // The command that carries the other one is for the own agent.
        let cell = self.cell.take();
        let mut ask =
            AskCells { cells: cell.iter().cloned().collect(), command: command.name().to_owned(), body };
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
