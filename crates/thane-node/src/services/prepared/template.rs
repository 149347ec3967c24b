//! Expands the variables in a template. (Consul: `prepared_query/template.go`.)

use super::{Definition, ServiceQuery, Template};
use crate::{Error, Pattern};

/// A template with its compiled regular expression.
#[derive(Debug)]
pub(super) struct Expander {
    pattern: Option<Pattern>,
    remove_empty_tags: bool,
}

/// The values of the variables for one name.
struct Variables<'a> {
    full: &'a str,
    prefix: &'a str,
    groups: Vec<&'a str>,
}

impl Expander {
    pub(super) fn new(template: &Template) -> Result<Self, Error> {
        let pattern = (!template.regexp.is_empty()).then(|| Pattern::capturing(&template.regexp));
        let pattern = pattern
            .transpose()
            .map_err(|error| invalid(&format!("Bad Regexp: {error}")))?;
        Ok(Self {
            pattern,
            remove_empty_tags: template.remove_empty_tags,
        })
    }

    /// Returns the template's selection for a name that starts with the template's name, ignoring
    /// case.
    pub(super) fn expand(
        &self,
        definition: &Definition,
        name: &str,
    ) -> Result<ServiceQuery, Error> {
        let groups = self
            .pattern
            .as_ref()
            .map_or_default(|pattern| pattern.groups(name));
        let variables = Variables {
            full: name,
            prefix: &definition.name,
            groups,
        };
        let mut query = definition.service.clone();
        let strings = [&mut query.name, &mut query.near]
            .into_iter()
            .chain(&mut query.tags)
            .chain(&mut query.ignored_checks)
            .chain(query.node_meta.values_mut())
            .chain(query.service_meta.values_mut())
            .chain(&mut query.failover.cells)
            .chain(&mut query.failover.targets);
        for text in strings {
            *text = variables.interpolate(text)?;
        }
        if self.remove_empty_tags {
            query.tags.retain(|tag| !tag.is_empty());
        }
        Ok(query)
    }
}

impl Variables<'_> {
    fn interpolate(&self, text: &str) -> Result<String, Error> {
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((literal, after)) = rest.split_once('$') {
            expanded.push_str(literal);
            if let Some(inside) = after.strip_prefix('{') {
                let (expression, after) = inside.split_once('}').ok_or_else(|| {
                    invalid(&format!("Bad format '{text}': a closing brace is missing"))
                })?;
                expanded.push_str(self.value(expression.trim()).ok_or_else(|| {
                    invalid(&format!(
                        "Bad evaluation for '{text}': unknown variable '{expression}'; use \
                         name.full, name.prefix, name.suffix or match(N)"
                    ))
                })?);
                rest = after;
            } else {
                // `$$` is an escaped dollar sign, and any other one is literal.
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        Ok(expanded + rest)
    }

    fn value(&self, expression: &str) -> Option<&str> {
        match expression {
            "name.full" => Some(self.full),
            "name.prefix" => Some(self.prefix),
            // Differs from Consul, which leaves the matched prefix in the suffix if its case
            // differs.
            "name.suffix" => Some(self.full.get(self.prefix.len()..).unwrap_or_default()),
            // Thane has no network segments.
            "agent.segment" => Some(""),
            call => {
                let argument = call
                    .strip_prefix("match")?
                    .trim_start()
                    .strip_prefix('(')?
                    .strip_suffix(')')?;
                Some(
                    self.groups
                        .get(argument.trim().parse::<usize>().ok()?)
                        .copied()
                        .unwrap_or_default(),
                )
            }
        }
    }
}

fn invalid(reason: &str) -> Error {
    Error::invalid(format!("failed compiling template: {reason}"))
}
