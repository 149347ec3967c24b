//! The typed commands of the built-in layers.

use std::any::Any;

use bytes::Bytes;
use thane_wire::wire;

use crate::api::output::CommandError;
use crate::input::Input;
use crate::layers::command::{execute, execute_bytes, execute_encoded};
use crate::layers::kv::command::{KvAnswer, KvCommand};
use crate::layers::operator::{self, command::OperatorCommand};
use crate::layers::services::command::{ServicesAnswer, ServicesCommand};
use crate::layers::topics::command::{TopicAnswer, TopicCommand};
use crate::layers::{calls, kv, services, topics};
use crate::node::Node;
use crate::util::time::Time;

impl Input {
    pub(super) fn built_in_command(&self) -> Option<(u8, Bytes)> {
        match self {
            Self::Topics(command) => Some((topics::NUMBER, command.encode())),
            Self::Kv(command) => Some((kv::NUMBER, command.encode())),
            Self::Services(command) => Some((services::NUMBER, command.encode())),
            Self::Call(command) => Some((calls::NUMBER, command.encode())),
            _ => None,
        }
    }

    /// Decodes a command, if its layer has a typed input and this release knows the command.
    pub(crate) fn from_built_in_command(layer: u8, command: &Bytes) -> Option<Self> {
        match layer {
            topics::NUMBER => wire::decode(command).map(Self::Topics).ok(),
            kv::NUMBER => wire::decode(command).map(Self::Kv).ok(),
            services::NUMBER => wire::decode(command).map(Self::Services).ok(),
            calls::NUMBER => wire::decode(command).map(Self::Call).ok(),
            _ => None,
        }
    }
}

impl Node {
    /// Like [`Node::command_layer`], but keeps the kinds of errors from the built-in layers that
    /// have no typed input.
    pub(super) fn command_any_layer(
        &mut self,
        now: Time,
        layer: u8,
        command: &Bytes,
    ) -> Result<Bytes, CommandError> {
        match layer {
            kv::SHARED_NUMBER | kv::SYSTEM_NUMBER => self.ask_layer(now, layer, |target, cx| {
                execute_bytes(target, cx, command, execute_encoded::<KvCommand>)
            }),
            operator::NUMBER => self.ask_layer(now, layer, |target, cx| {
                execute_bytes(target, cx, command, execute_encoded::<OperatorCommand>)
            }),
            _ => self.command_layer(now, layer, command),
        }
    }

    /// Executes a command on the topics layer.
    ///
    /// # Errors
    /// Fails if topics are disabled or the layer rejects the command.
    pub fn command_topics(
        &mut self,
        now: Time,
        command: TopicCommand,
    ) -> Result<TopicAnswer, CommandError> {
        self.ask_layer(now, topics::NUMBER, |target, cx| {
            execute(target, cx, command)
        })
    }

    /// Returns a handle to the freshness of the topic definitions.
    pub fn topics_view(&self) -> topics::View {
        self.layer::<topics::Topics>()
            .map_or_default(|topics| topics.view.clone())
    }

    /// Returns how much memory topics use, and which members are behind. `None` without topics.
    pub fn topic_pressure(&self, now: Time) -> Option<topics::Pressure> {
        Some(
            self.layer::<topics::Topics>()?
                .pressure(&self.config().name, now),
        )
    }

    pub(super) fn limit_topic_memory(&mut self, now: Time, bytes: u64) -> Result<(), CommandError> {
        self.ask_layer(now, topics::NUMBER, |target, cx| {
            // An application that wraps the layer exposes no way to reach it.
            if let Some(topics) = (target as &mut dyn Any).downcast_mut::<topics::Topics>() {
                topics.set_budget(cx, bytes);
            }
            Ok(())
        })
    }

    /// Returns whether a command has to wait while the topic definitions are loading.
    pub fn needs_all_topics(&self, command: &TopicCommand) -> bool {
        self.layer::<topics::Topics>()
            .is_some_and(|topics| topics.needs_all_definitions(command))
    }

    /// Returns the identities that the retained messages of signed topics depend on, including
    /// those of former members.
    pub fn publisher_identities(&self) -> Vec<crate::trust::grant::Admitted> {
        let both = self.layer::<topics::Topics>().zip(self.directory());
        both.map_or_default(|(topics, directory)| topics.publisher_identities(directory))
    }

    /// Executes a command on the key-value store.
    ///
    /// # Errors
    /// Fails if the store is disabled or rejects the command.
    pub fn command_kv(&mut self, now: Time, command: KvCommand) -> Result<KvAnswer, CommandError> {
        self.ask_layer(now, kv::NUMBER, |target, cx| execute(target, cx, command))
    }

    /// Executes a command on the service catalog.
    ///
    /// # Errors
    /// Fails if the catalog is disabled or rejects the command.
    pub fn command_services(
        &mut self,
        now: Time,
        command: ServicesCommand,
    ) -> Result<ServicesAnswer, CommandError> {
        self.ask_layer(now, services::NUMBER, |target, cx| {
            execute(target, cx, command)
        })
    }

    /// Calls another member, or responds to a call.
    ///
    /// # Errors
    /// Fails if topics are disabled or the call cannot be sent.
    pub fn command_calls(
        &mut self,
        now: Time,
        command: calls::Command,
    ) -> Result<(), CommandError> {
        self.ask_layer(now, calls::NUMBER, |target, cx| {
            execute(target, cx, command)
        })
    }
}
