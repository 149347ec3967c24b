//! Commands to the built-in layers: typed values within the process, and bytes for recordings and
//! [`Layer::command`].

use std::any::Any;

use bytes::Bytes;
use thane_wire::Error;
use thane_wire::wire::{self, Wire};

use crate::api::output::CommandError;
use crate::layer::{Layer, LayerContext};

/// A command to one of the built-in layers.
pub(crate) trait Command: Wire {
    type Layer: Layer;
    type Answer: Wire;

    fn execute(
        self,
        layer: &mut Self::Layer,
        cx: &mut LayerContext<'_>,
    ) -> Result<Self::Answer, Error>;
}

/// Executes a command on the layer registered under its number.
pub(crate) fn execute<C: Command>(
    layer: &mut dyn Layer,
    cx: &mut LayerContext<'_>,
    command: C,
) -> Result<C::Answer, CommandError> {
    let own: &mut dyn Any = layer;
    if let Some(own) = own.downcast_mut() {
        return command.execute(own, cx).map_err(CommandError::Typed);
    }
    // An application may have wrapped the layer in its own type, which exposes only the public
    // interface.
    let answer = layer
        .command(cx, &wire::encode(&command))
        .map_err(CommandError::Layer)?;
    wire::decode(&answer).map_err(|error| CommandError::Layer(error.to_string()))
}

/// Like [`execute`], but the command and its result are encoded. `run` is the layer's
/// implementation of [`Layer::command`].
pub(crate) fn execute_bytes<L: Layer>(
    layer: &mut dyn Layer,
    cx: &mut LayerContext<'_>,
    command: &[u8],
    run: impl FnOnce(&mut L, &mut LayerContext<'_>, &[u8]) -> Result<Bytes, Error>,
) -> Result<Bytes, CommandError> {
    let own: &mut dyn Any = layer;
    match own.downcast_mut() {
        Some(own) => run(own, cx, command).map_err(CommandError::Typed),
        None => layer.command(cx, command).map_err(CommandError::Layer),
    }
}

/// Implements [`Layer::command`] for the built-in layers.
pub(crate) fn execute_encoded<C: Command>(
    layer: &mut C::Layer,
    cx: &mut LayerContext<'_>,
    command: &[u8],
) -> Result<Bytes, Error> {
    let command: C = wire::decode(&Bytes::copy_from_slice(command))
        .map_err(|error| Error::invalid(error.to_string()))?;
    Ok(wire::encode(&command.execute(layer, cx)?).into())
}
