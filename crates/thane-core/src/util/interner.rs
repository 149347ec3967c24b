//! Small numbers that stand in for large ones that recur often.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Default)]
pub(crate) struct Interner {
    /// The alias of each value, and the number of its users.
    aliases: BTreeMap<u64, (u32, u32)>,
    /// The value of each alias.
    values: Vec<u64>,
    vacant: Vec<u32>,
}

impl Interner {
    /// Returns the value's alias, which stays valid until the matching call of [`Self::release`].
    pub(crate) fn acquire(&mut self, value: u64) -> u32 {
        let (alias, users) = self.aliases.entry(value).or_insert_with(|| {
            let alias = self.vacant.pop().unwrap_or_else(|| {
                self.values.push(0);
                self.values.len() as u32 - 1
            });
            self.values[alias as usize] = value;
            (alias, 0)
        });
        *users += 1;
        *alias
    }

    pub(crate) fn release(&mut self, value: u64) {
        match self.aliases.get_mut(&value) {
            Some((_, users @ 2..)) => *users -= 1,
            _ => self
                .vacant
                .extend(self.aliases.remove(&value).map(|(alias, _)| alias)),
        }
    }

    pub(crate) fn value(&self, alias: u32) -> u64 {
        self.values[alias as usize]
    }
}
