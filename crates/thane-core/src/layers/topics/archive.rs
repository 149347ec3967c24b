//! Archived topics, which lost their name to another member's topic and can be read locally under a
//! new name.

use std::collections::BTreeMap;

use super::command::ORIGINAL_NAME;
use super::limits::{ARCHIVED_MAX, NAME_BYTES_MAX};
use super::registry::Definition;

#[derive(Debug, Default)]
pub(super) struct Archive(BTreeMap<String, Definition>);

impl Archive {
    pub(super) fn find(&self, name: &str) -> Option<&Definition> {
        self.0.get(name)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Definition> {
        self.0.values()
    }

    /// Archives a topic under an unused name. Returns `None` if the archive is full.
    pub(super) fn add(
        &mut self,
        topic: &Definition,
        is_taken: impl Fn(&str) -> bool,
    ) -> Option<Definition> {
        if self.0.len() >= ARCHIVED_MAX {
            return None;
        }
        let mut settings = topic.normalized_settings();
        settings
            .entry(ORIGINAL_NAME.to_owned())
            .or_insert_with(|| topic.name.clone());
        let mut names = (1_u32..).map(|number| {
            let end = format!(".old{number}");
            let room = NAME_BYTES_MAX - end.len();
            let fits = topic
                .name
                .char_indices()
                .take_while(|(at, c)| at + c.len_utf8() <= room);
            fits.map(|(_, it)| it)
                .chain(end.chars())
                .collect::<String>()
        });
        let name = names.find(|name| !self.0.contains_key(name) && !is_taken(name))?;
        let archived = Definition {
            name: name.clone(),
            version: 1,
            settings,
            ..topic.clone()
        };
        self.0.insert(name, archived.clone());
        Some(archived)
    }

    pub(super) fn restore(&mut self, topic: Definition) {
        self.0.insert(topic.name.clone(), topic);
    }

    pub(super) fn remove(&mut self, name: &str) -> Option<Definition> {
        self.0.remove(name)
    }
}
